"""What a recorded page of errors does later, by the keys that it has brought."""

from io import StringIO
from types import SimpleNamespace
from uuid import uuid4

import pytest
from django.core.management import call_command
from django.db import OperationalError, connection
from django.shortcuts import redirect, render

from django_idempotency.claims import corrections
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.storage import store_for
from tests.acceptance.scenarios.site import KEY, REPLAYED, assert_replays, effect, problem, rows
from tests.support.databases import claim_paths
from tests.support.timing.crowds import Crowd

from .pages import FIRST_KEY, FOOTER, TEMPLATES, OrderForm, let_seconds_pass, read_key, read_keys

pytestmark = pytest.mark.usefixtures("committed", "no_operations")
wide = pytest.mark.wide

MODES = ["atomic", pytest.param("leased", marks=wide), pytest.param("phased", marks=wide)]


@pytest.fixture
def shop(site, templates):
    templates |= TEMPLATES
    shop = SimpleNamespace(is_sold_out=False, status_of_errors=200, runs=0)

    @operation("new_keys.order")
    def order_in_operation(op):
        return op.finish(lambda: effect().pk, status=302, headers=[("Location", "/thanks/")])

    def add(mode="atomic", key=from_form):
        @idempotent_view(key=key, mode=mode, endpoint="order")
        def order(request):
            shop.runs += 1
            form = OrderForm(request.POST)
            if not form.is_valid():
                return render(request, "page.html", {"form": form}, status=shop.status_of_errors)
            if shop.is_sold_out:
                return render(request, "sold_out.html", status=400)
            order_in_operation() if mode == "phased" else effect()
            return redirect("/thanks/")

        site.add(order)
        site.add(idempotent_view(key=from_form, endpoint="order")(save_row), "rows")

    shop.add = add
    return shop


def save_row(request, thing):
    effect()
    return redirect("/rows/")


def form_with_key(attributes="", inside=""):
    return f"{{% load idempotency %}}<form {attributes}>{{% idempotency_key %}}{inside}</form>"


@claim_paths.on_both()
@pytest.mark.parametrize("mode", MODES)
def test_sold_out_is_replayed_only_for_thirty_seconds(shop, click, mode):
    shop.add(mode)
    shop.is_sold_out = True
    first = click("right")
    shop.is_sold_out = False
    let_seconds_pass(20)
    assert_replays(click("right"), first)
    let_seconds_pass(11)
    ordered = click("right")
    let_seconds_pass(3600)
    assert_replays(click("right"), ordered)
    assert (ordered.status_code, rows()) == (302, 1)


@wide
@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("is_still_sold_out", [False, True])
def test_late_clicks_at_the_same_time_run_once(shop, click, mode, is_still_sold_out):
    shop.add(mode)
    shop.is_sold_out = True
    click("right")
    shop.is_sold_out = is_still_sold_out
    let_seconds_pass(3600)
    with Crowd(4) as crowd:
        statuses = {each.status_code for each in crowd.at_once(4, lambda: click("right"))}
    assert (statuses, shop.runs) == ({400 if is_still_sold_out else 302}, 2)


@wide
@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")
def test_a_late_click_does_not_get_sold_out_once_its_twin_has_ordered(shop, click, monkeypatch):
    def let_twin_order(record, claim):
        monkeypatch.setattr(corrections, "list_repeatable", list_repeatable)
        with Crowd(1) as crowd:
            crowd.start(lambda: click("right")).result()
        return list_repeatable(record, claim)

    shop.add()
    shop.is_sold_out = True
    click("right")
    shop.is_sold_out = False
    let_seconds_pass(3600)
    list_repeatable = corrections.list_repeatable
    monkeypatch.setattr(corrections, "list_repeatable", let_twin_order)
    assert (click("right").status_code, rows()) == (302, 1)


@wide
def test_sold_out_stays_in_at_most_once_mode(shop, click):
    shop.add("at_most_once")
    shop.is_sold_out = True
    first = click("right")
    let_seconds_pass(3600)
    assert_replays(click("right"), first)


@wide
def test_a_page_that_can_try_again_keeps_its_new_key(shop, click, templates, case):
    """A reload, or a second tab, would otherwise bring a third key, and a second order."""
    shop.is_sold_out = True
    for page in [
        form_with_key(),
        form_with_key('action=""'),
        form_with_key('action="?again"'),
        form_with_key('data-action="submit->form#disable"'),
        form_with_key('action="javascript:void(0)"'),
        form_with_key("ACTION=../things/"),
        form_with_key('x-show="a > b" action="https://testserver/things/"'),
        form_with_key('action="/elsewhere/" data-hx-post="/things/"'),
        form_with_key('action="/elsewhere/"', '<button formaction="/things/">'),
        form_with_key('action="//[broken"'),
        '{% load idempotency %}<span>{% idempotency_key %}<button hx-post="/things/"></span>',
    ]:
        with case(page):
            templates["sold_out.html"] = page + FOOTER
            shop.add()
            first = click("right")
            let_seconds_pass(3600)
            assert_replays(click("right"), first)


@wide
@pytest.mark.parametrize("status", [200, 400, 422])
def test_a_form_with_errors_that_posts_to_another_view_keeps_its_new_key(shop, click, templates, status):
    templates["page.html"] = form_with_key('action="/elsewhere/"')
    shop.status_of_errors = status
    shop.add()
    first = click("wrong")
    let_seconds_pass(3600)
    assert_replays(click("wrong"), first)


@pytest.mark.parametrize("mode", MODES)
def test_two_pages_of_errors_and_back_twice_order_once(shop, click, mode):
    shop.add(mode)
    first_page = click("wrong")
    second_page = click("worse", read_key(first_page))
    assert click("right", read_key(second_page)).status_code == 302
    assert [problem(click("right", key)) for key in (read_key(first_page), FIRST_KEY)] == ["key-reused"] * 2
    assert_replays(click("wrong"), first_page)
    assert rows() == 1


@wide
def test_the_first_page_can_be_corrected_while_later_ones_have_only_errors(shop, click):
    shop.add()
    click("worse", read_key(click("wrong")))
    assert (click("right").status_code, rows()) == (302, 1)


@pytest.mark.parametrize("mode", [*MODES, pytest.param("at_most_once", marks=wide)])
def test_a_key_of_the_script_gets_422_if_its_former_key_has_led_to_the_order(shop, click, mode):
    shop.add(mode)
    click("right", read_key(click("wrong")))
    key = str(uuid4())
    answers = [problem(click("right", key, _idempotency_former_keys=FIRST_KEY)) for _ in range(2)]
    assert (answers, rows(), IdempotencyKey.objects.filter(key=key).count()) == (["key-reused"] * 2, 1, 0)


@wide
@pytest.mark.parametrize("mode", [*MODES, "at_most_once"])
@pytest.mark.parametrize(("sent_before", "orders"), [("wrong", 1), ("right", 2)])
def test_a_key_of_the_script_orders_if_no_page_of_errors_has(shop, click, mode, sent_before, orders):
    shop.add(mode)
    click(sent_before)
    key = str(uuid4())
    first, again = (click("right too", key, _idempotency_former_keys=FIRST_KEY) for _ in range(2))
    assert_replays(again, first)
    assert rows() == orders


@wide
@pytest.mark.parametrize("mode", [*MODES, "at_most_once"])
def test_a_key_of_the_script_orders_after_two_pages_of_errors(shop, click, mode):
    shop.add(mode)
    click("worse", read_key(click("wrong")))
    assert (click("right", str(uuid4()), _idempotency_former_keys=FIRST_KEY).status_code, rows()) == (302, 1)


@wide
@pytest.mark.parametrize("mode", [*MODES, "at_most_once"])
def test_a_failed_search_for_a_former_key_leaves_the_new_key_free(shop, click, monkeypatch, mode):
    def fail(keys, claim):
        raise OperationalError("database is locked")

    shop.add(mode)
    with monkeypatch.context() as patch:
        patch.setattr(corrections, "check_former_keys", fail)
        assert click("right", _idempotency_former_keys="unknown").status_code == 503
    assert (click("right", _idempotency_former_keys="unknown").status_code, rows()) == (302, 1)


@wide
@pytest.mark.parametrize("former_key", ["", "unknown", "\0 ü" * 1000], ids=["empty", "unknown", "no_key"])
def test_a_former_key_without_a_record_changes_nothing(shop, click, former_key):
    shop.add()
    assert (click("right", _idempotency_former_keys=former_key).status_code, rows()) == (302, 1)


@wide
def test_an_order_in_the_tab_of_a_replaced_page_counts(shop, click):
    shop.add()
    in_other_tab = read_key(click("wrong"))
    click("worse")
    click("right", in_other_tab)
    assert (problem(click("right")), rows()) == ("key-reused", 1)


@wide
def test_saving_another_row_does_not_block_the_correction(shop, click, site, templates):
    templates["page.html"] += form_with_key('action="/rows/2/"')
    shop.add()
    _, key_of_other_row = read_keys(click("wrong"))
    site.client("ann").post("/rows/2/", {"_idempotency_key": key_of_other_row})
    assert (click("right").status_code, rows()) == (302, 2)


@wide
def test_a_correction_looks_up_few_keys_and_a_replay_none(shop, click, templates, monkeypatch):
    templates["page.html"] *= 100
    shop.add()
    click("wrong")
    store, looked_up = type(store_for("default")), []
    find = store.find
    monkeypatch.setattr(store, "find", lambda self, pk: looked_up.append(pk) or find(self, pk))
    assert (REPLAYED in click("wrong"), looked_up) == (True, [])
    own_id = IdempotencyKey.objects.get().pk
    assert click("right").status_code == 302
    assert len(set(looked_up) - {own_id}) == corrections.MOST_NEW_KEYS == 20


def header_or_form(request):
    return request.headers.get(KEY) or from_form(request)


@pytest.mark.parametrize("mode", MODES)
def test_the_rules_apply_if_a_key_function_returns_the_forms_key(shop, click, mode):
    shop.add(mode, key=header_or_form)
    orders = [click("right", read_key(click("wrong"))) for _ in range(2)]
    assert ([REPLAYED in each for each in orders], rows()) == ([False, True], 1)


@wide
@pytest.mark.parametrize("content_type", ["application/json", "application/x-www-form-urlencoded"])
def test_the_rules_apply_to_each_encoding(site, shop, content_type):
    shop.add(key=header_or_form)
    body = {"_idempotency_key": FIRST_KEY} if "json" in content_type else f"_idempotency_key={FIRST_KEY}"
    shop.status_of_errors = 400
    first, again = (site.client("ann").post("/things/", body, content_type) for _ in range(2))
    assert_replays(again, first)


@wide
@pytest.mark.parametrize("mode", ["atomic", "at_most_once"])
def test_another_key_beside_the_field_can_be_corrected(shop, click, mode):
    shop.add(mode, key=lambda request: f"cart-{request.POST['cart']}")
    key_of_errors = read_key(click("wrong", cart=7))
    assert (click("right", key_of_errors, cart=7).status_code, rows()) == (302, 1)


@wide
@pytest.mark.parametrize("mode", ["atomic", "at_most_once"])
def test_show_does_not_call_a_page_of_errors_normal(shop, click, mode):
    shop.add(mode)
    key_of_order = read_key(click("wrong"))
    click("right", key_of_order)
    shown = StringIO()
    call_command("idempotency", "show", key_of_order, stdout=shown)  # It lists the caller's other requests.
    assert ("with errors" in shown.getvalue(), "normally" in shown.getvalue()) == (True, False)
