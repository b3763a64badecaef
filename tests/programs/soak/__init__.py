"""A shop on a whole cluster, under load, faults and a deployment: ``python -m tests.programs.soak --help``."""
