"""The rules, in plain Python: no framework, no database, no clock of their own."""

__path__.append(f"{__path__[0]}/../compat/modules/core")  # Pickled errors name the modules that they were in.
