import os
from datetime import timedelta

from psycopg.conninfo import conninfo_to_dict
from shop.settings import *  # noqa: F403
from shop.settings import INSTALLED_APPS

CALL_TIMEOUT = timedelta(seconds=float(os.environ["OUTAGE_CALL_SECONDS"]))
GIVE_UP_AFTER = timedelta(seconds=float(os.environ["OUTAGE_GIVE_UP_SECONDS"]))
SENDER = os.environ["OUTAGE_SENDER"]
SENDS_RECEIPTS = os.environ["OUTAGE_RECEIPTS"] == "True"

INSTALLED_APPS = [*INSTALLED_APPS, "checkout"]
_database = conninfo_to_dict(os.environ["OUTAGE_DATABASE"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": _database.pop("dbname"),
        "OPTIONS": _database,
        "CONN_MAX_AGE": None,
    }
}
