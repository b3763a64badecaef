"""A project with the packages of public bug reports. ``test_inputs.py`` runs its cases."""
