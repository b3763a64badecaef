"""How long records are kept: create partitions ahead, and drop them when all their records have expired."""
