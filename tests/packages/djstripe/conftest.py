"""These tests need dj-stripe and ``--ds=tests.packages.djstripe.settings``. Run them with ``tox -e djstripe``."""

from django.conf import settings

if "djstripe" not in settings.INSTALLED_APPS:
    collect_ignore_glob = ["test_*.py"]
