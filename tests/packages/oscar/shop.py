"""An Oscar shop with the example's checkout. Each request, task and sweep runs in a fork, which a test can kill."""

import gc
import os
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from decimal import Decimal
from functools import partial
from io import StringIO
from multiprocessing import get_context
from pkgutil import resolve_name
from types import ModuleType
from unittest.mock import patch
from uuid import uuid4

from celery import current_app
from celery.app.trace import build_tracer
from django.apps import apps
from django.contrib import admin
from django.contrib.auth.models import User
from django.contrib.messages import get_messages
from django.core.management import call_command
from django.db import connection
from django.http import HttpResponse
from django.test import Client
from django.urls import include, path
from django.utils import timezone
from oscar.apps.basket.models import Basket
from oscar.apps.catalogue.models import Product, ProductClass
from oscar.apps.checkout.views import PaymentDetailsView
from oscar.apps.order.models import Order, PaymentEventType
from oscar.apps.partner.models import Partner
from oscar.apps.payment.models import SourceType

from django_idempotency.models import IdempotencyKey, StagedTask
from django_idempotency.testing.repeated_request import send_in_workers
from example_project.oscar_checkout.account import intents
from tests.support.repository.recipes import find_recipe

GUIDE = "existing-checkout.md"
PREVIEW = "/checkout/preview/"
PRICES = {"EUR": (Decimal("19.99"), 1999), "JPY": (Decimal(2000), 2000), "CHF": (Decimal(20), 2000)}
"""In the shop, and as Stripe must get them."""


class WrongCharges(AssertionError):
    """A charge has no order, or another amount than its order, or a basket has two."""


def read_capture_method():
    """Return what the guide's script passes to ``stripe.elements()``."""
    return re.search(r'captureMethod: "(\w+)"', find_recipe(GUIDE, "stripe.elements(", language="javascript"))[1]


def make_wallet_view(view):
    class WalletReturnView(view):
        """The customer comes back from a wallet's site. The basket was frozen when they left."""

        def get_pre_conditions(self, request):
            return []

        def get_skip_conditions(self, request):
            return []

        def post(self, request, pk):
            basket = Basket.objects.get(pk=pk)
            basket.strategy = request.strategy
            return self.submit(**self.build_submission(basket=basket))

    return WalletReturnView


def make_urls(view):
    urls = ModuleType("urls")
    urls.urlpatterns = [
        path("checkout/preview/", view.as_view(preview=True)),
        path("wallet/<int:pk>/", make_wallet_view(view).as_view(preview=True)),
        path("admin/", admin.site.urls),
        path("i18n/", include("django.conf.urls.i18n")),
        path("", include(apps.get_app_config("oscar").urls[0])),
    ]
    return urls


def run_in_fork(act, kill=""):
    """Return the response, or None after a kill.

    :param kill: a failpoint, or "before" or "after" and the path of a function.
    """
    moment, _, target = kill.partition(" ")

    def run():
        gc.disable()  # A collection would copy the whole memory of the parent.
        if target:
            kill_at(moment, target)
        return act() or HttpResponse()

    [response] = send_in_workers(run, 1, f"{kill}:kill" if kill and not target else "")
    assert (response is None) == bool(kill), f"The process has not reached {kill}."
    return response


def kill_at(moment, target):
    function = resolve_name(target)

    def die(*args, **kwargs):
        if moment == "after":
            function(*args, **kwargs)
        os.kill(os.getpid(), signal.SIGKILL)

    patch(target, die).start()


def work():
    """Run tasks as a worker does, without their countdowns, until the queue is empty. A kill loses the message."""
    with current_app.connection_for_read() as broker:
        queue = broker.SimpleQueue(current_app.amqp.queues["celery"], no_ack=True)
        while queue.qsize():
            message = queue.get_nowait()
            args, kwargs, _ = message.decode()
            name = message.headers["task"]
            trace = build_tracer(name, current_app.tasks[name], app=current_app)
            trace(message.headers["id"], args, kwargs, message.headers | {"delivery_info": message.delivery_info})


def sweep_and_work():
    call_command("idempotency", "sweep", stdout=StringIO())
    work()


def is_a_lock_awaited():
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1 FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))")
        return cursor.fetchone() is not None


def run_beside(other, owner, name, act):
    """Call ``act``. When it reaches that method, ``other`` runs on its own connection, until it ends or is blocked."""
    method = getattr(owner, name)
    runs = []

    def run_other():
        try:
            return other()
        finally:
            connection.close()

    def call_slowly(*args, **kwargs):
        if not runs:
            runs.append(None)  # The other may call the method too.
            runs.append(pool.submit(run_other))
            while not runs[1].done() and not is_a_lock_awaited():
                time.sleep(0.01)
        return method(*args, **kwargs)

    with ThreadPoolExecutor() as pool, patch.object(owner, name, call_slowly):
        act()
    return runs[1].result()


def make_product(price, currency):
    kind, _ = ProductClass.objects.get_or_create(name="Book", requires_shipping=False)
    partner, _ = Partner.objects.get_or_create(name="Publisher")
    product = Product.objects.create(product_class=kind, title="A book")
    product.stockrecords.create(
        partner=partner, partner_sku=uuid4().hex, price=price, price_currency=currency, num_in_stock=9
    )
    return product


def send_as_staff(url, **fields):
    """Send a form, and return the message that staff get."""
    browser = Client()
    browser.force_login(User.objects.create(username=uuid4().hex, is_staff=True, is_superuser=True))
    [message] = get_messages(browser.post(url, fields).wsgi_request)
    return message


def add_event_in_the_dashboard(order, name="Paid"):
    kind, _ = PaymentEventType.objects.get_or_create(name=name)
    fields = {"order_action": "create_order_payment_event", "payment_event_type": kind.code}
    return send_as_staff(f"/dashboard/orders/{order.number}/", amount=order.total_incl_tax, **fields)


def add_source_in_the_admin(order):
    kind, _ = SourceType.objects.get_or_create(name="Transfer")
    amounts = {"amount_allocated": 0, "amount_debited": order.total_incl_tax, "amount_refunded": 0}
    fields = {"order": order.pk, "source_type": kind.pk, "currency": order.currency}
    return send_as_staff("/admin/payment/source/add/", **fields, **amounts)


def add_debit_in_the_admin(order):
    fields = {"source": order.sources.first().pk, "txn_type": "Debit", "amount": order.total_incl_tax}
    return send_as_staff("/admin/payment/transaction/add/", **fields)


def list_errors(caplog):
    return [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]


def let_pauses_run_out():
    past = timezone.now() - timedelta(seconds=1)
    IdempotencyKey.objects.exclude(state="sealed").update(lease_expires_at=past)
    StagedTask.objects.filter(expected_at=None).update(due_at=past)
    StagedTask.objects.exclude(resend_at=None).update(resend_at=past)


class Visit:
    """A customer with one product in the basket, on the preview page."""

    def __init__(self, stand_in, currency):
        self.stripe, self.currency = stand_in, currency
        self.price, self.amount = PRICES[currency]
        self.user = User.objects.create(username=uuid4().hex, email="customer@example.com")
        self.browser = Client()
        self.browser.force_login(self.user)
        self.browser.post(f"/basket/add/{self.make_product().pk}/", {"quantity": 1})
        self.browser.get("/checkout/shipping-method/")
        self.basket = Basket.open.get(owner=self.user)
        self.orders = Order.objects.filter(user=self.user)
        self.page = PREVIEW
        self.shown = f"{self.price:.2f} {currency}"

    def make_product(self):
        return make_product(self.price, self.currency)

    def leave_for_a_wallet(self):
        self.basket.freeze()
        self.page = f"/wallet/{self.basket.pk}/"

    def post(self, token):
        return self.browser.post(self.page, {"action": "place_order", "token": token, "amount": self.shown})

    def press(self, token="card", kill=""):
        return run_in_fork(partial(self.post, token), kill)

    def press_at_once(self, *tokens):
        """Each request has read the open basket before any of them submits it."""
        barrier = get_context("fork").Barrier(len(tokens))
        build_submission = PaymentDetailsView.build_submission

        def wait_for_the_others(view, **kwargs):
            patched.stop()  # Oscar calls it again for a page with an error.
            submission = build_submission(view, **kwargs)
            barrier.wait()
            return submission

        def post():
            patched.start()
            return self.post(tokens[barrier.wait()])

        patched = patch.object(PaymentDetailsView, "build_submission", wait_for_the_others)
        return send_in_workers(post, len(tokens), "")

    def press_during(self, other_tab):
        """While Stripe is asked, the other tab runs until it ends or waits for the basket."""
        run_beside(other_tab, intents, "create", partial(self.post, "card"))

    def run_tasks(self, kill=""):
        run_in_fork(work, kill)

    def settle(self):
        """Let leases and pauses run out, and run the sweeper and a worker."""
        let_pauses_run_out()
        run_in_fork(sweep_and_work)

    def list_intents(self, status):
        return self.stripe.all("payment_intent", status=status)

    def check_charges(self):
        """Every charge that stands has its order, which has booked it, and the basket has at most one."""
        charges = [(each["id"], each["amount"], each["currency"]) for each in self.list_intents("succeeded")]
        debited = self.orders.filter(basket=self.basket, sources__amount_debited=self.price)
        booked = [
            (each, self.amount, self.currency.lower()) for each in debited.values_list("sources__reference", flat=True)
        ]
        if charges != booked or len(charges) > 1:
            raise WrongCharges(f"Stripe has {charges}, and the shop has {booked}.")

    def check_paid_once(self):
        self.settle()
        self.check_charges()
        source = self.orders.get().sources.get()
        assert source.amount_debited == self.price
        assert source.transactions.count() <= 1
        assert not StagedTask.objects.exists()
