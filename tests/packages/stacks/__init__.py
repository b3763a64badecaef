"""The same requests with and without a key, for each pair in ``stacks.py``: ``tox -e stacks``."""
