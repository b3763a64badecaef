"""A project whose tests know nothing of keys. ``test_rehearsal.py`` runs them in other processes."""
