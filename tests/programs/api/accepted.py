"""The deliberate changes since the latest release. Each has its step in the changelog. Empty this at a release."""

# Each key is a line as the check prints it. Its value says what users gain.
ACCEPTED: dict[str, str] = {}
