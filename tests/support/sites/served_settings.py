"""Settings of the servers that tests start: the example's, with a route for each mode."""

from datetime import timedelta

from example_project.settings import *  # noqa: F403
from example_project.settings import IDEMPOTENCY, MAIL_TIMEOUT, env
from tests.support.databases import claim_paths

IDEMPOTENCY = IDEMPOTENCY | {
    # A server writes its last counts when it ends, among the rows of the next test.
    "COUNTS": env.bool("IDEMPOTENCY_COUNTS", default=False),
    "RENEWAL_CAP": timedelta(seconds=env.float("IDEMPOTENCY_RENEWAL_CAP", default=900)),
    "STALE_AFTER": timedelta(seconds=env.float("IDEMPOTENCY_STALE_AFTER", default=20)),
}
if second_port := env.int("SECOND_CONNECTION_PORT", default=0):
    IDEMPOTENCY["SECOND_CONNECTION"] = {"default": {"PORT": second_port}}
MAIL_TIMEOUT = env.float("MAIL_TIMEOUT", default=MAIL_TIMEOUT)
ROOT_URLCONF = env.str("ROOT_URLCONF", default="tests.support.sites.charges_urls")

claim_paths.choose_in_server()
