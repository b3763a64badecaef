"""Django Ninja and Django Ninja Extra."""
