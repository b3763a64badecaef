"""One table of behaviours, for every kind of view."""
