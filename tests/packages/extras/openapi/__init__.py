"""The schemas of drf-spectacular and Django Ninja, and a client that is generated from them."""
