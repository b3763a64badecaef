"""Now a part of ``monitoring``."""
