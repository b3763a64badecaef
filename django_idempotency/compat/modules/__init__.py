"""Modules that have moved. This folder is on the ``__path__`` of the package, so they import by their old names."""
