"""A second request with the same key: at the same time or later, unchanged, changed or corrected."""
