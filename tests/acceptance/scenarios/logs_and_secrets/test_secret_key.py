"""Records are encrypted under SECRET_KEY. When that is replaced, nothing runs again, and unfinished work finishes."""

from types import SimpleNamespace

import pytest
from celery import Celery
from django.http import HttpResponse

from django_idempotency import ResponseNotStored
from django_idempotency.celery_tasks import IdempotentTask
from django_idempotency.core.errors import OutcomeUnknown, StoreUnavailable
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_header
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.recovery.sweeping import SweepOutcome, sweep
from django_idempotency.webhooks import webhook_policy
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import function
from tests.support.payments.outside import lapse

pytestmark = pytest.mark.usefixtures("committed", "no_operations")
wide = pytest.mark.wide

NEW, TOKEN = "n" * 50, "planted-token"
POLICY = {"scope": lambda request: "ann"}  # A new SECRET_KEY ends the session.


def test_the_table_shows_neither_the_body_nor_a_header(site):
    site.add(function(Handling(lambda call: HttpResponse(TOKEN, headers={"Location": TOKEN})), {}))
    first = site.send()
    assert_replays(site.send(), first)
    headers, body = IdempotencyKey.objects.values_list("response_headers", "response_body").get()
    assert (TOKEN in str(headers), TOKEN.encode() in bytes(body)) == (False, False)


@pytest.mark.parametrize("change", ["fallback", "ENCRYPTION_KEYS"])
def test_a_record_is_replayed_and_compared_after_a_proper_change_of_secrets(site, settings, change):
    site.add(function(Handling(answers()), POLICY))
    first = site.send(user=None)
    if change == "fallback":
        settings.SECRET_KEY_FALLBACKS, settings.SECRET_KEY = [None, settings.SECRET_KEY], NEW
    else:
        settings.IDEMPOTENCY = {"ENCRYPTION_KEYS": [NEW]}
    assert_replays(site.send(user=None), first)
    assert problem(site.send(user=None, body={})) == "key-reused"


def test_a_retry_whose_secret_is_gone_gets_410_and_does_not_run(site, settings, caplog, mode):
    site.add(function(Handling(answers()), {"mode": mode, **POLICY}))
    old, first = settings.SECRET_KEY, site.send(user=None)
    settings.SECRET_KEY = NEW
    retry = site.send(user=None)
    assert (problem(retry), retry.json()["original_status"], rows()) == ("response-not-stored", 201, 1)
    assert "SECRET_KEY_FALLBACKS" in caplog.text
    settings.SECRET_KEY_FALLBACKS = [old]
    assert_replays(site.send(user=None), first)


@wide
def test_a_refusal_whose_secret_is_gone_is_not_corrected(site, settings):
    """The request may be the very one that has written."""
    site.add(function(Handling(answers(400), answers()), POLICY))
    site.send(user=None)
    settings.SECRET_KEY = NEW
    assert (site.send(user=None, body={}).status_code, rows()) == (410, 1)


@wide
def test_a_worker_with_encryption_keys_needs_no_secret_key(settings):
    settings.SECRET_KEY, settings.IDEMPOTENCY = "", {"ENCRYPTION_KEYS": [NEW]}
    book = once(key=lambda: "k", name="secret_key.book")(lambda: effect().pk)
    assert book() == book()


def test_a_redelivered_event_whose_secret_is_gone_is_acknowledged(site, settings):
    @idempotent_view(webhook_policy("bank", key=from_header("Event"), verify=lambda request: True))
    def hook(request):
        effect()
        return HttpResponse("thanks", status=202)

    site.add(hook)
    site.send(None, user=None, headers={"Event": "1"})
    settings.SECRET_KEY = NEW
    assert (site.send(None, user=None, headers={"Event": "1"}).status_code, rows()) == (202, 1)


@pytest.fixture
def tasks():
    @once(key="{order}", name="secret_key.number")
    def number(order):
        return effect().pk

    def plain(order):
        return effect().pk

    def idempotent(self, order):
        return effect().pk

    def calling(order):
        return number(1)

    def follower(result):
        effect()

    with Celery("secret_key", set_as_current=False, fixups=[]) as app:

        def declare(work, **options):
            return app.task(shared=False, **options)(once(key="{order}", name=f"secret_key.{work.__name__}")(work))

        yield SimpleNamespace(
            plain=declare(plain, autoretry_for=[Exception]),
            idempotent=declare(idempotent, base=IdempotentTask, bind=True),
            calling=declare(calling),
            follower=app.task(shared=False)(follower),
        )


@pytest.mark.parametrize("name", ["plain", "idempotent"])
def test_a_redelivered_task_whose_secret_is_gone_is_done(tasks, settings, name):
    task = getattr(tasks, name)
    task.apply([1]).get()
    settings.SECRET_KEY = NEW
    assert (task.apply([1]).state, rows()) == ("SUCCESS", 1)


@wide
def test_whoever_needs_a_result_that_is_gone_gets_an_error_and_not_none(tasks, settings):
    tasks.idempotent.apply([1]).get()
    tasks.calling.apply([1]).get()
    settings.SECRET_KEY = NEW
    with pytest.raises(ResponseNotStored):
        tasks.idempotent(1)
    assert isinstance(tasks.idempotent.apply([1], link=tasks.follower.s()).result, ResponseNotStored)
    assert isinstance(tasks.calling.apply([2]).result, ResponseNotStored)
    assert rows() == 2


def test_an_operation_finishes_after_the_secret_is_gone(settings):
    keys = []

    def charge(key):
        keys.append(key)
        if len(keys) == 1:
            raise TimeoutError

    @once(key="{order}")
    @operation("secret_key.pay", downstream_takes_keys=True)
    def pay(op, *, order):
        op.call("charge", charge)
        return op.finish(lambda: effect().pk)

    with pytest.raises(OutcomeUnknown):
        pay(order=1)
    lapse(IdempotencyKey.objects.get())
    settings.SECRET_KEY = NEW
    with pytest.raises(StoreUnavailable):  # Nobody can tell whether this is the same call.
        pay(order=1)
    assert [each.outcome for each in sweep("default", limit=5)] == [SweepOutcome.FINISHED]
    with pytest.raises(ResponseNotStored):
        pay(order=1)
    assert (rows(), len(keys), len(set(keys))) == (1, 2, 1)
