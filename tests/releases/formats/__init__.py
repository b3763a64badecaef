"""The readers of old records in ``formats/``."""
