from .settings import *  # noqa: F403

ROOT_URLCONF = "rehearsed.ninja_api"
