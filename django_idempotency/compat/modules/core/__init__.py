"""The former modules of errors, for their pickles. This folder is on the ``__path__`` of ``core``."""
