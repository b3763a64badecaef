"""Settings of a server whose admin has the theme that ``ADMIN_THEME`` names, if any."""

import os

from tests.support.sites.served_settings import *  # noqa: F403
from tests.support.sites.served_settings import INSTALLED_APPS

INSTALLED_APPS = [*os.environ["ADMIN_THEME"].split(), *INSTALLED_APPS]
ROOT_URLCONF = "tests.support.sites.admin_urls"
JAZZMIN_SETTINGS = {"use_google_fonts_cdn": False}
