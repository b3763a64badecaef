"""A codec that gives the bodies of one view a secret of their own, while its encryption keys are rotated."""

import pytest
from cryptography.fernet import Fernet, MultiFernet

from django_idempotency import BodyCodec, IdempotencyPolicy
from tests.acceptance.scenarios.site import Handling, assert_replays, problem, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import viewset
from tests.support.databases.records import stored_response

pytestmark = pytest.mark.usefixtures("committed")


def test_an_encrypted_body_is_replayed_as_long_as_its_encryption_key_is_listed(site):
    def deploy(*keys):
        fernet = MultiFernet([Fernet(key) for key in keys])  # the newest first
        policy = IdempotencyPolicy(body_codec=BodyCodec(pack=fernet.encrypt, unpack=fernet.decrypt))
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
