"""Find records for a person, and describe them in words. The admin and the commands share this."""

__path__.append(f"{__path__[0]}/../compat/modules/support")  # an import path of format 1
