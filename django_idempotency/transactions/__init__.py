"""Watch Django's transactions and connections: a claim must commit with the writes of its view, or not at all."""
