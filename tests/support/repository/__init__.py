"""The repository itself as tests read it: its releases, the code in its documentation, and its tiers."""
