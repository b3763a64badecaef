"""Which requests need a key, where it is, what it may look like, and when it expires."""
