"""The rules of ``core/`` and other pure functions, without a database."""
