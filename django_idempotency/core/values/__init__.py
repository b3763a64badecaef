"""How arguments, parameters and results are stored. Start with ``codec``, which uses the other modules."""
