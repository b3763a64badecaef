"""The schedulers of other packages. They need a tox environment, since one does not allow the newest Django."""
