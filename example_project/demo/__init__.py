"""Runs the shop and makes it fail, for the demo and the tests. A real shop needs none of this."""
