"""The latest release's tests, unchanged, on today's package."""
