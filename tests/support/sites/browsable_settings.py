"""Settings of a server whose browsable API has the template of the guide."""

import os

from tests.support.sites.form_settings import *  # noqa: F403
from tests.support.sites.form_settings import IDEMPOTENCY, TEMPLATES

ROOT_URLCONF = "tests.support.sites.browsable_urls"
TEMPLATES = [{**TEMPLATES[0], "DIRS": [os.environ["TEMPLATE_FOLDER"]]}]
IDEMPOTENCY = {**IDEMPOTENCY, "REQUIRE_UUID": True, "METHODS": ["POST", "PUT"]}
