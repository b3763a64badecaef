"""The page of an operation names the rows of its parameters."""

from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Permission, User

from django_idempotency.core.progress import Progress
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations.packing import note_rows
from django_idempotency.storage.contents import write_progress
from example_project.payments.checkout import pay_by_form, pay_order
from example_project.payments.models import Account, Order
from tests.integration.management.helpers import command
from tests.support.databases.records import held, stored_response
from tests.support.payments.bank import Bank
from tests.support.payments.workshops import run_once

from .action_helpers import decide
from .search_helpers import VIEW, page_of, text

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


def stuck(*, endpoint=VIEW, operation="tests.stuck", **parameters):
    key = held(endpoint=endpoint, operation=operation)
    columns = write_progress(key.pk, Progress(key.operation, parameters=parameters), "default")
    IdempotencyKey.objects.filter(pk=key.pk).update(**columns.as_fields())
    return key


def list_links(client, key):
    return [each.url for each in client.get(page_of(key)).context["references"] if each.name != "user"]


@pytest.mark.parametrize("encryption", [{}, {"ENCRYPTION_KEYS": ["k" * 32]}], ids=["plain", "encrypted"])
def test_each_stuck_order_is_named_on_the_page_of_its_key(admin_client, alice, settings, encryption):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | encryption
    for spell in (str, lambda pk: pk):
        order = Order.objects.create(owner=alice, amount=4200)
        key = stuck(order=spell(order.pk), card="tok_secret")
        assert list_links(admin_client, key) == [f"/admin/payments/order/{order.pk}/change/"]
        assert "tok_secret" not in text(admin_client.get(page_of(key)))


@pytest.mark.parametrize("paying", [pay_order, pay_by_form])
def test_a_finished_payment_names_its_order_until_it_is_forgotten(admin_client, alice, settings, paying):
    order = Order.objects.create(owner=alice, amount=4200)
    with Bank() as bank:
        bank.paid, settings.PROCESSOR_URL = "succeeded", f"http://{bank.address}"
        run_once(paying, scope="alice", key="k", parameters={"order": str(order.pk), "card": "tok_secret"})
    key = IdempotencyKey.objects.get(state="sealed")
    assert list_links(admin_client, key) == [f"/admin/payments/order/{order.pk}/change/"]
    assert "tok_secret" not in str(stored_response(key).headers)
    command("forget", "--scope", key.scope)
    assert list_links(admin_client, key) == []


def test_a_released_payment_names_its_order(admin_client, alice):
    order = Order.objects.create(owner=alice, amount=4200)
    decide(admin_client, stuck(order=str(order.pk)), "release")
    assert list_links(admin_client, IdempotencyKey.objects.get()) == [f"/admin/payments/order/{order.pk}/change/"]


def test_the_page_opens_if_the_parameters_cannot_be_decrypted(admin_client, alice, settings):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"ENCRYPTION_KEYS": ["k" * 32]}
    key = stuck(order=Order.objects.create(owner=alice, amount=4200).pk)
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"ENCRYPTION_KEYS": ["x" * 32]}
    assert list_links(admin_client, key) == []


def test_a_row_is_named_as_text_and_only_to_those_who_may_view_it(support, alice):
    account = Account.objects.create(owner=alice, currency="EUR", name="<b>hers")
    key = stuck(account=account.pk)
    assert "hers" not in text(support.get(page_of(key)))
    assert str(account.pk) not in support.get(page_of(key)).text
    User.objects.get(username="support").user_permissions.add(Permission.objects.get(codename="view_account"))
    assert "&lt;b&gt;hers" in support.get(page_of(key)).text


@pytest.mark.parametrize(("name", "is_linked"), [("user", True), ("user_id", True), ("amount", False)])
def test_a_number_names_a_row_only_under_the_name_of_its_model(support, name, is_linked):
    stranger = User.objects.create_user("stranger", id=4200)
    key = stuck(endpoint="django.contrib.auth.tasks.join:RUN", **{name: stranger.pk})
    assert ("/admin/auth/user/4200/change/" in support.get(page_of(key)).text) is is_linked


def test_a_text_of_digits_is_not_kept_as_the_id_of_a_row():
    notes = note_rows(SimpleNamespace(function=Order), {"order_id": 42, "account": "4242424242424242"})
    assert notes == [(":rows", '{"order_id": "42"}')]


def test_a_payment_that_the_command_has_released_names_its_order(admin_client, alice):
    order = Order.objects.create(owner=alice, amount=4200)
    key = stuck(operation=pay_order.definition.name, order=str(order.pk))
    command("release", key.key, "--whatever-happened", "--reason", "Looked it up.")
    assert list_links(admin_client, IdempotencyKey.objects.get()) == [f"/admin/payments/order/{order.pk}/change/"]
