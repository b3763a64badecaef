"""The models of the guide "Pay many payees". Its task and its views are in ``docs/how-to/batches.md``."""
