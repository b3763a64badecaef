"""The benchmark's settings for a process that has the app of only one package, or of none."""

from example_project.settings import env

from ..peers import APP_OF
from ..settings import *  # noqa: F403
from ..settings import MIDDLEWARE
from . import tools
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
if tool := env.str("BENCH_TOOL"):
    MIDDLEWARE = [*MIDDLEWARE, tools.MIDDLEWARE[tool]]

ROOT_URLCONF = "tests.programs.bench.contenders.urls"
