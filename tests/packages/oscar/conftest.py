"""These tests need django-oscar and ``--ds=tests.packages.oscar.settings``. Run them with ``tox -e oscar``."""

from django.conf import settings

if "oscar.config.Shop" not in settings.INSTALLED_APPS:
    collect_ignore_glob = ["test_*.py"]
