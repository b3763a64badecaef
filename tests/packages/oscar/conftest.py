"""These tests need django-oscar and ``--ds=tests.packages.oscar.settings``. Run them with ``tox -e oscar``."""

import sys
from importlib.util import find_spec, module_from_spec

from django.conf import settings

if "oscar.config.Shop" in settings.INSTALLED_APPS:
    from .fixtures import database, enter, shop, visit  # noqa: F401

    # Load the ledger test's visitors without its __init__.py, which imports apps that this shop does not install.
    PAYING = "tests.packages.extras.payments.paying"
    sys.modules[PAYING] = module_from_spec(find_spec(PAYING))
else:
    collect_ignore_glob = ["test_*.py"]
