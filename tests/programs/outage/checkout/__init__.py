"""Adds payments at two banks to the shop of the soak. It runs as the package ``checkout``, on both releases."""
