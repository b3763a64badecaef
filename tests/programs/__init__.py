"""No tests for pytest: run each with ``python -m``."""
