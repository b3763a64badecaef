"""``reconcile --against``: read the export of a processor, and compare it with the records and rows here."""
