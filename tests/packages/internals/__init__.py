"""The undocumented behaviour of other packages that ``internals/`` relies on."""
