"""Each mistake of a view in PHASED mode is named, and the advice of its message leads to a view that works."""

from datetime import timedelta
from types import ModuleType, SimpleNamespace

import pytest
from asgiref.sync import async_to_sync
from celery import Celery
from django.contrib.auth.models import Group, User
from django.core.cache import caches
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import connection, connections, transaction
from django.http import Http404, HttpResponse, HttpResponseRedirect, JsonResponse
from django.shortcuts import redirect
from django.template import engines
from django.template.response import TemplateResponse
from django.test import AsyncClient, Client
from django.urls import path
from rest_framework.decorators import action, api_view, permission_classes
from rest_framework.response import Response
from rest_framework.viewsets import GenericViewSet

from django_idempotency import Decision, IdempotencyMode, OutcomeRules
from django_idempotency.awaiting import acall
from django_idempotency.checks.registered import check_views
from django_idempotency.drf import IdempotencyMixin, PreconditionMixin, idempotent
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import MisusedOperation, operation
from django_idempotency.outbox import stage
from django_idempotency.testing import RetrySafety, recover_operations
from example_project.payments.factories import AccountFactory
from example_project.payments.models import Account
from tests.support.sites.view_warnings import LATE_WRITE, LOST_REDIRECT, find_view_warnings

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("any_alias", "committed_on_server", "no_operations")]

POLICY = {"mode": IdempotencyMode.PHASED, "scope": lambda request: "ann", "endpoint": "shop.checkout"}
phased = idempotent_view(**POLICY)


class Shop:
    def __init__(self, settings, caplog):
        self.settings, self.caplog = settings, caplog
        self.client = Client()
        self.charges = set()
        self.loses_answers = False

    def charge(self, key):
        self.charges.add(key)
        if self.loses_answers:
            raise TimeoutError

    def declare(self, finish=lambda: None, name="shop.pay", **response):
        @operation(name, downstream_takes_keys=True)
        def pay(op, item=None):
            op.call("charge", self.charge)
            return op.finish(finish, **response)

        return pay

    def serve(self, view, route="checkout/"):
        urls = ModuleType("urls")
        urls.urlpatterns = [path(route, view)]
        self.settings.ROOT_URLCONF = urls

    def serve_payment(self, pay, then):
        @phased
        def checkout(request):
            pay()
            result = then(request)
            return result if isinstance(result, HttpResponse) else HttpResponse()

        self.serve(checkout)

    def post(self, key="a", **form):
        return self.client.post("/checkout/", {"_idempotency_key": key, **form}, headers={"Idempotency-Key": key})

    def lose_answer_and_sweep(self, key):
        self.loses_answers = True
        assert self.post(key).status_code == 503
        self.loses_answers = False
        recover_operations(after=timedelta(minutes=1))

    @property
    def warnings(self):
        return find_view_warnings(self.caplog.messages)


@pytest.fixture
def shop(settings, caplog):
    yield Shop(settings, caplog)
    assert connection.execute_wrappers == []


def place_order(*_):
    return Group.objects.create(name=f"order {count_orders()}").pk


def count_orders():
    return Group.objects.count()


# A path without an operation.


def test_a_path_that_writes_without_an_operation_is_told_to_write_in_op_finish(shop):
    shop.serve(phased(lambda request: JsonResponse({"order": place_order()})))
    for _ in range(2):
        with pytest.raises(ImproperlyConfigured, match=r"have stayed.*op\.finish of an operation without calls"):
            shop.post()
    assert count_orders() == 2

    order = operation("shop.order")(lambda op: op.finish(place_order))
    shop.serve_payment(order, lambda request: None)
    assert [shop.post().status_code for _ in range(2)] == [201, 201]
    assert (count_orders(), shop.warnings) == (3, [])


@pytest.mark.parametrize("status", [200, 303])
def test_a_path_that_writes_nothing_works_with_the_outcomes_that_its_error_prints(shop, status):
    pay = shop.declare(place_order)

    def checkout(request):
        return HttpResponse(status=status if "preview" in request.POST else pay().status)

    shop.serve(phased(checkout))
    with pytest.raises(ImproperlyConfigured, match="Only if it writes nothing") as raised:
        shop.post(preview="yes")
    printed = str(raised.value).partition("outcomes=")[2].partition(". ")[0]
    outcomes = eval(printed, {"OutcomeRules": OutcomeRules, "Decision": Decision})

    shop.serve(idempotent_view(**POLICY, outcomes=outcomes)(checkout))
    assert shop.post(preview="yes").status_code == status
    assert [shop.post().status_code for _ in range(2)] == [201, 201]
    assert (len(shop.charges), count_orders()) == (1, 1)


def test_a_checkout_serves_an_empty_basket_a_preview_and_both_payments(shop):
    pay = shop.declare(place_order)
    baskets = [None]

    @operation("shop.order_in_advance")
    def order_in_advance(op, *, basket):
        return op.finish(lambda: place_order(basket), status=302, headers=[("Location", "/thanks/")])

    # The branches that write nothing release their statuses. Each branch that writes calls an operation.
    @idempotent_view(
        key=from_form,
        mode=IdempotencyMode.PHASED,
        outcomes=OutcomeRules(by_status={200: Decision.RELEASE, 303: Decision.RELEASE}),
        endpoint="shop.checkout",
    )
    def checkout(request):
        if baskets[-1] is None:
            return HttpResponseRedirect("/basket/", status=303)
        if "preview" in request.POST:
            return HttpResponse("preview")
        if request.POST.get("payment") == "advance":
            order_in_advance(basket=baskets[-1].pk)
        else:
            pay()
        return HttpResponse()  # The client gets the response of the operation.

    shop.serve(checkout)
    shop.client.force_login(User.objects.create(username="ann"))

    assert shop.post(payment="advance").status_code == 303
    baskets.append(SimpleNamespace(pk=1))
    assert shop.post(preview="yes").content == b"preview"
    assert [shop.post(payment="advance")["Location"] for _ in range(2)] == ["/thanks/"] * 2
    assert [shop.post("b", card="good").status_code for _ in range(2)] == [201, 201]
    assert (count_orders(), len(shop.charges), shop.warnings) == (2, 1, [])


def test_a_released_status_keeps_the_writes_of_a_phased_view_and_a_retry_repeats_them(shop):
    protect = idempotent_view(**POLICY, outcomes=OutcomeRules(by_status={200: Decision.RELEASE}))
    shop.serve(protect(lambda request: JsonResponse({"order": place_order()})))
    assert [shop.post().status_code for _ in range(2)] == [200, 200]
    assert count_orders() == 2


@pytest.mark.parametrize("mode", IdempotencyMode)
def test_w029_warns_of_a_released_success_in_the_modes_that_roll_it_back(shop, mode):
    protect = idempotent_view(**POLICY | {"mode": mode}, outcomes=OutcomeRules(by_status={200: Decision.RELEASE}))
    shop.serve(protect(lambda request: HttpResponse()))
    ids = [message.id for message in check_views()]
    assert ("django_idempotency.W029" in ids) == (mode in (IdempotencyMode.ATOMIC, IdempotencyMode.LEASED))


# A write after the operation.

in_production = pytest.mark.usefixtures("late_writes_as_in_production")


def test_a_write_after_the_operation_fails_its_request_in_a_test_and_the_retry_charges_nothing(shop):
    shop.serve_payment(shop.declare(), place_order)
    with pytest.raises(MisusedOperation, match=rf"auth_group {LATE_WRITE}.*op\.finish"):
        shop.post()
    assert (shop.post().status_code, len(shop.charges), count_orders()) == (201, 1, 1)


@in_production
def test_a_write_after_the_operation_fails_its_request_with_debug(shop, settings):
    settings.DEBUG = True
    shop.serve_payment(shop.declare(), place_order)
    with pytest.raises(MisusedOperation, match=LATE_WRITE):
        shop.post()


@in_production
def test_a_write_after_the_operation_is_logged_once_and_a_sweeper_does_skip_it(shop):
    shop.serve_payment(shop.declare(), place_order)
    assert [shop.post(key).status_code for key in "ab"] == [201, 201]
    (warning,) = shop.warnings
    assert warning.startswith(f"shop.checkout:POST wrote to the table auth_group {LATE_WRITE}.")
    assert all(words in warning for words in ("would skip", "op.finish"))

    shop.lose_answer_and_sweep("c")
    assert (shop.post("c").status_code, len(shop.charges), count_orders()) == (201, 3, 2)


def test_a_write_that_is_moved_into_op_finish_is_not_logged_and_a_sweeper_makes_it(shop):
    shop.serve_payment(shop.declare(place_order), lambda request: count_orders())
    assert shop.post("a").status_code == 201
    shop.lose_answer_and_sweep("b")
    assert (shop.post("b").status_code, len(shop.charges), count_orders(), shop.warnings) == (201, 2, 2, [])


def test_an_update_of_no_row_and_a_query_after_the_operation_are_no_writes(shop):
    shop.serve_payment(shop.declare(), lambda request: (Group.objects.update(name="order"), User.objects.count()))
    assert (shop.post().status_code, shop.warnings) == (201, [])


def test_a_log_of_requests_in_finalize_response_is_no_late_write_because_a_replay_makes_it_too(shop):
    pay = shop.declare()

    class Checkout(IdempotencyMixin, GenericViewSet):
        permission_classes = ()

        @idempotent(**POLICY)
        def create(self, request):
            return Response(status=pay().status)

        def finalize_response(self, *args, **kwargs):
            place_order()
            return super().finalize_response(*args, **kwargs)

    shop.serve(Checkout.as_view({"post": "create"}))
    assert ([shop.post().status_code for _ in range(2)], count_orders(), shop.warnings) == ([201, 201], 2, [])


def test_a_write_after_the_operation_is_logged_if_the_view_then_raises(shop):
    shop.serve_payment(shop.declare(), lambda request: place_order() / 0)
    with pytest.raises(ZeroDivisionError):
        shop.post()
    assert len(shop.warnings) == 1


def test_a_template_that_calls_the_operation_leaves_no_execute_wrapper_behind(shop):
    page = engines["django"].from_string("{{ pay }}")
    pay = shop.declare(place_order)
    shop.serve(phased(lambda request: TemplateResponse(request, page, {"pay": pay})))
    assert [shop.post(key).status_code for key in "aab"] == [201, 201, 201]
    assert (count_orders(), connection.execute_wrappers, shop.warnings) == (2, [], [])


@in_production
def test_a_write_to_another_database_after_the_operation_is_logged(shop, eu, settings):
    settings.IDEMPOTENCY = {}
    shop.serve_payment(shop.declare(), lambda request: Group.objects.using(eu).create(name="order"))
    assert (shop.post().status_code, len(shop.warnings), connections[eu].execute_wrappers) == (201, 1, [])


def in_rest_framework(pay):
    @idempotent(**POLICY)
    @api_view(["POST"])
    @permission_classes([])
    def checkout(request):
        pay()
        return Response(place_order(), status=302, headers={"Location": "/thanks/"})

    return checkout


def in_async_view(pay):
    @phased
    async def checkout(request):
        await acall(pay)
        await Group.objects.acreate(name="order")
        return redirect("/thanks/")

    return checkout


@pytest.mark.parametrize("make_view", [in_rest_framework, in_async_view])
@pytest.mark.parametrize("server", ["wsgi", "asgi"])
@in_production
def test_other_kinds_of_views_get_both_warnings(shop, make_view, server):
    shop.serve(make_view(shop.declare()))
    if server == "asgi":
        shop.client = SimpleNamespace(post=async_to_sync(AsyncClient().post))
    assert shop.post().status_code == 201
    write, redirection = shop.warnings
    assert LATE_WRITE in write
    assert LOST_REDIRECT in redirection


@pytest.mark.parametrize("is_async", [False, True])
@in_production
def test_a_view_of_django_ninja_gets_both_warnings(shop, is_async):
    ninja = pytest.importorskip("ninja")
    from django_idempotency.ninja import idempotent

    pay = shop.declare()

    def checkout(request):
        pay()
        place_order()
        return redirect("/thanks/")

    async def await_checkout(request):
        return await acall(checkout, request)

    api = ninja.NinjaAPI(urls_namespace=f"mistakes-{is_async}")
    api.post("/checkout/")(idempotent(**POLICY)(await_checkout if is_async else checkout))
    shop.serve(api.urls, route="")
    assert (shop.post().status_code, len(shop.warnings)) == (201, 2)


def test_a_write_before_the_operation_is_not_logged(shop):
    pay = shop.declare()
    shop.serve(phased(lambda request: JsonResponse([place_order(), pay().status], safe=False)))
    assert (shop.post().status_code, count_orders(), shop.warnings) == (201, 1, [])


def test_saving_the_session_after_the_operation_is_not_logged(shop):
    def remember(request):
        request.session["paid"] = True
        request.session.save()
        request.session.cycle_key()

    shop.serve_payment(shop.declare(), remember)
    assert (shop.post().status_code, shop.client.session["paid"], shop.warnings) == (201, True, [])


def test_filling_the_database_cache_after_the_operation_is_not_logged(shop, settings):
    database_cache = {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "checkout_cache"}
    settings.CACHES = {**settings.CACHES, "pages": database_cache}
    call_command("createcachetable", "checkout_cache")
    try:
        shop.serve_payment(shop.declare(), lambda request: caches["pages"].set("paid", True))
        assert (shop.post().status_code, caches["pages"].get("paid"), shop.warnings) == (201, True, [])
    finally:
        with connection.cursor() as cursor:
            cursor.execute("DROP TABLE checkout_cache")


def test_a_write_in_a_hook_of_the_operation_is_not_logged(shop):
    shop.serve_payment(shop.declare(lambda: transaction.on_commit(place_order)), lambda request: None)
    assert (shop.post().status_code, count_orders(), shop.warnings) == (201, 1, [])


eager_app = Celery(set_as_current=False, changes={"task_always_eager": True}, fixups=[])


@eager_app.task(shared=False)
def place_order_later():
    place_order()


queued_app = Celery(set_as_current=False, broker="memory://", fixups=[])


@queued_app.task(shared=False)
def ship():
    pass


def test_a_task_that_is_sent_after_the_operation_fails_its_request(shop):
    shop.serve_payment(shop.declare(), lambda request: ship.delay())
    with pytest.raises(MisusedOperation, match=f"sent a task {LATE_WRITE}"):
        shop.post()


@pytest.mark.parametrize("start", [ship.delay, lambda: stage(ship)], ids=["delay", "stage"])
def test_a_task_that_op_finish_starts_is_not_logged(shop, start):
    shop.serve_payment(shop.declare(lambda: bool(start())), lambda request: None)
    assert (shop.post().status_code, shop.warnings) == (201, [])


def test_a_write_in_an_eager_task_that_the_operation_stages_is_not_logged(shop):
    shop.serve_payment(shop.declare(lambda: stage(place_order_later)), lambda request: None)
    assert (shop.post().status_code, count_orders(), shop.warnings) == (201, 1, [])


def test_a_write_to_a_table_of_the_package_is_not_logged(shop):
    shop.serve_payment(shop.declare(), lambda request: IdempotencyKey.objects.filter(attempts=99).update(attempts=1))
    assert (shop.post().status_code, shop.warnings) == (201, [])


def test_the_version_that_the_precondition_mixin_raises_is_not_logged(shop):
    pay = shop.declare()
    account = AccountFactory()

    class Orders(IdempotencyMixin, PreconditionMixin, GenericViewSet):
        queryset, permission_classes = Account.objects.all(), ()

        @action(detail=True, methods=["post"])
        @idempotent(**POLICY)
        def checkout(self, request, pk):
            self.get_object()
            return Response(status=pay().status)

    shop.serve(Orders.as_view({"post": "checkout"}, detail=True), route="<pk>/")
    before = Account.objects.get(pk=account.pk).version
    response = shop.client.post(f"/{account.pk}/", headers={"Idempotency-Key": "a", "If-Match": f'"{before}"'})
    assert (response.status_code, Account.objects.get(pk=account.pk).version, shop.warnings) == (201, before + 1, [])


class WritingMiddleware:
    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        response = self.get_response(request)
        place_order()
        return response

    def process_template_response(self, request, response):
        place_order()
        return response


def test_the_writes_of_a_middleware_are_not_logged_for_a_first_request_or_a_replay(shop, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.WritingMiddleware"]
    shop.serve_payment(shop.declare(), lambda request: TemplateResponse(request, engines["django"].from_string("")))
    assert shop.post().status_code == 201
    written = count_orders()
    assert written >= 2
    assert ("Idempotent-Replayed" in shop.post(), count_orders(), shop.warnings) == (True, written + 1, [])


def test_a_refusal_after_the_operation_is_not_logged(shop):
    def refuse(request):
        raise Http404

    shop.serve_payment(shop.declare(), refuse)
    assert (shop.post().status_code, shop.warnings) == (201, [])


def check(shop):
    return RetrySafety().check("/checkout/", {}, effects=count_orders, outside=lambda: len(shop.charges), at_once=1)


def test_check_fails_for_a_write_after_the_operation_even_if_it_was_logged_before(shop):
    shop.serve_payment(shop.declare(), place_order)
    for _ in range(2):
        with pytest.raises(AssertionError, match=rf"auth_group {LATE_WRITE}.*op\.finish"):
            check(shop)


def test_check_passes_once_the_write_is_in_op_finish(shop):
    shop.serve_payment(shop.declare(place_order), lambda request: None)
    assert LATE_WRITE not in str(check(shop))


# A redirect after the operation.

THANKS = [("Location", "/thanks/")]


@pytest.mark.parametrize(
    "recorded", [{}, {"status": 303, "headers": THANKS}, {"status": 302, "headers": [("Location", "/other/")]}]
)
def test_a_redirect_that_the_operation_has_not_recorded_is_logged_once(shop, recorded):
    shop.serve_payment(shop.declare(**recorded), lambda request: redirect("/thanks/"))
    assert [shop.post(key).status_code for key in "ab"] == [recorded.get("status", 201)] * 2
    (warning,) = shop.warnings
    assert warning.startswith(f"shop.checkout:POST returned {LOST_REDIRECT}")
    assert 'status=302, headers=[("Location", url)]' in warning


@pytest.mark.parametrize("respond", [lambda: HttpResponseRedirect("/thanks/"), HttpResponse])
def test_a_redirect_that_op_finish_records_is_sent_without_a_warning(shop, respond):
    shop.serve_payment(shop.declare(status=302, headers=THANKS), lambda request: respond())
    responses = [shop.post(), shop.post()]
    assert [(each.status_code, each["Location"]) for each in responses] == [(302, "/thanks/")] * 2
    assert shop.warnings == []


# Several operations.


def test_a_loop_over_an_operation_is_told_to_use_once_which_pays_each_item_once(shop):
    pay = shop.declare()

    def pay_all(request):
        return JsonResponse([pay(item=item).status for item in "xyz"], safe=False)

    shop.serve(phased(pay_all))
    with pytest.raises(MisusedOperation, match=r'@once.*a view without protection.*"Pay many payees"'):
        shop.post()
    assert (shop.post().status_code, len(shop.charges)) == (201, 1)

    shop.charges.clear()
    pay = once(key="{item}", name="shop.pay_item")(pay)
    shop.serve(transaction.non_atomic_requests(pay_all))
    assert [shop.post().json() for _ in range(2)] == [[201] * 3] * 2
    assert len(shop.charges) == 3
