"""The benchmark's settings for a process that has the app of only one package, or of none."""

from example_project.settings import env

from ..peers import APP_OF
from ..settings import *  # noqa: F403
from .rows import OURS

PACKAGE = env.str("BENCH_PACKAGE")

INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "rest_framework",
    "tests.programs.bench",
]
if app := {OURS: OURS, **APP_OF}.get(PACKAGE):
    INSTALLED_APPS.append(app)

ROOT_URLCONF = "tests.programs.bench.instructions.urls"
