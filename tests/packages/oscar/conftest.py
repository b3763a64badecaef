"""These tests need django-oscar and ``--ds=tests.packages.oscar.settings``. Run them with ``tox -e oscar``."""

from django.conf import settings

if "oscar.config.Shop" in settings.INSTALLED_APPS:
    from .fixtures import database, enter, shop, visit  # noqa: F401
else:
    collect_ignore_glob = ["test_*.py"]
