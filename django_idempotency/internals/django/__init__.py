"""Undocumented names of Django, by subject."""
