"""Whose key it is: users, guests, sessions, scopes and tenants."""
