"""What runs the shop and makes things go wrong, for the demo and the tests. A real shop needs none of it."""
