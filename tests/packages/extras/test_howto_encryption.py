"""The codec of the guide to secrets, as it is printed there, while its encryption keys are rotated."""

from __future__ import annotations

import pytest
from cryptography.fernet import Fernet

from tests.acceptance.scenarios.site import Handling, assert_replays, problem, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import viewset
from tests.support.databases.records import stored_response
from tests.support.repository.recipes import run_recipe

pytestmark = pytest.mark.usefixtures("committed")


def test_an_encrypted_body_is_replayed_as_long_as_its_encryption_key_is_listed(site, settings):
    def deploy(*keys):
        settings.IDEMPOTENCY_BODY_KEYS = keys
        policy = run_recipe("secrets.md", "Fernet").CardView.idempotency_policy
        site.urlpatterns.clear()
        site.add(viewset(Handling(answers()), {}, idempotency_policy=policy))

    old, new = Fernet.generate_key(), Fernet.generate_key()
    deploy(old)
    first = site.send()
    assert Fernet(old).decrypt(stored_response().body) == first.content
    deploy(new, old)
    assert_replays(site.send(), first)
    deploy(new)
    assert (problem(site.send()), rows()) == ("response-not-stored", 1)
