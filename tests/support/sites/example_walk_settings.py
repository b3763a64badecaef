"""Settings of a server with every page of the example, and the gate that holds a click until the second is there."""

from tests.support.sites.form_settings import *  # noqa: F403

ROOT_URLCONF = "tests.support.sites.example_walk_urls"
