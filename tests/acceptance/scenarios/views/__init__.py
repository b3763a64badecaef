"""Each kind of view or function, each way to attach the protection, and that a new key changes nothing else."""
