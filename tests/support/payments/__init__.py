"""Customers, banks and other systems, and the operations and functions that call them."""
