"""The example's ``oscar_checkout`` in a real shop of django-oscar: ``tox -e oscar``."""
