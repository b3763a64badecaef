"""The benchmark of each interface. Each module that ``__main__`` names has a function ``list_rows``."""
