"""Each recipe as the docs print it, behind a URL, with what the docs leave to their reader.

Each function returns a ``Shop``. If the project has a ``release``, it gets the recipe of that commit.
"""

import json
import subprocess
import sys
from dataclasses import dataclass
from functools import partial
from types import ModuleType, SimpleNamespace
from typing import Any
from uuid import uuid4

import httpx
from django import forms
from django.test import Client
from django.urls import include, path
from rest_framework.decorators import api_view
from rest_framework.response import Response

from django_idempotency import IdempotencyMode
from django_idempotency.drf import idempotent
from django_idempotency.operations.definitions import registry
from django_idempotency.outbound import send_request
from django_idempotency.signatures import StripeSignature
from django_idempotency.stripe import Stripe
from example_project.bookshop import models as bookshop_models
from example_project.marketplace.models import Order
from example_project.payments import models as payments_models
from tests.packages.extras.bookshop_fixtures import SECRET
from tests.support.walkthrough import REPOSITORY, blocks_of

from . import banks

PRICE = 2000


@dataclass
class Shop:
    bank: Any
    url: str = "/orders/{pk}/pay/"
    token_field: str = "token"
    is_form: bool = False
    cards: tuple = ("good", "good", "declined", "slow")
    model: Any = Order
    webhook: str = ""
    has_orders: bool = True
    status_for_strangers: int = 404
    price: int = PRICE

    def place_order(self, owner):
        if self.model is bookshop_models.Order:
            return self.model.objects.create(owner=owner, product="book")
        return self.model.objects.create(owner=owner, amount=PRICE)

    def make_token(self, card):
        if isinstance(self.bank, banks.Stripe):
            return {"good": "card", "slow": "sepa"}.get(card, card)
        return f"{card} {uuid4()}"

    def press(self, browser, order, key, token):
        url = self.url.format(pk=order.pk)
        body = {self.token_field: token, "amount": 100, "product": "book"}  # No recipe may believe that amount.
        if self.is_form:
            return browser.post(url, {**body, "_idempotency_key": key})
        return browser.post(url, body, "application/json", headers={"Idempotency-Key": key})

    def deliver(self, events):
        for event in events if self.webhook else ():
            body = json.dumps(event)
            headers = StripeSignature(SECRET).sign(body)
            assert Client().post(self.webhook, body, "application/json", headers=headers).status_code == 200


class Project:
    """The app into which a reader pastes the blocks of a page."""

    def __init__(self, settings, monkeypatch, processor, stripe, release=None):
        self.settings, self.monkeypatch, self.release = settings, monkeypatch, release
        self.processor, self.stripe = processor, stripe
        self.client = httpx.Client(base_url=f"http://{processor.address}", verify=False)
        self.app = ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", self.app)
        old_payments = SimpleNamespace(objects=SimpleNamespace(create=lambda **fields: SimpleNamespace(pk=1)))
        self.add("models", SimpleNamespace(Order=Order, Payment=old_payments))
        processor.paid, processor.failed, processor.present = "paid", "failed", lambda found: found
        settings.PROCESSOR_URL, settings.PROCESSOR_KEY = f"http://{processor.address}", "secret"

    def add(self, name, module):
        setattr(self.app, name, module)
        self.monkeypatch.setitem(sys.modules, f"shop.{name}", module)
        return module

    def find_block(self, page, words):
        """Return the last block with these words. A tutorial replaces its earlier ones."""
        if self.release:
            text = subprocess.check_output(["git", "show", f"{self.release}:{page}"], cwd=REPOSITORY, text=True)
        else:
            text = (REPOSITORY / page).read_text(encoding="utf-8")
        return [block.text for block in blocks_of(text) if words in block.text][-1]

    def paste(self, name, code, **names):
        module = ModuleType(f"shop.{name}")
        vars(module).update(names, __package__="shop")
        exec(code, vars(module))
        return self.add(name, module)

    def paste_orders(self):
        if not self.release:
            self.paste("orders", self.find_block("docs/how-to/processors.md", "# shop/orders.py"))

    def serve(self, view):
        urls = ModuleType("shop.urls")
        if self.release:
            urls.urlpatterns = [path("orders/<int:pk>/pay/", lambda request, pk: view(request))]
        else:
            urls.urlpatterns = [path("orders/<int:pk>/pay/", view)]
        urls.urlpatterns.append(path("", include("example_project.urls")))
        self.settings.ROOT_URLCONF = urls


def any_processor(project, *, with_void=False):
    page = "docs/how-to/processors.md"
    project.paste_orders()
    code = project.find_block(page, "# shop/operations.py")
    if with_void:
        code = project.find_block(page, "def cancel_payment") + code
        code = code.replace("resolver=find_payment", "resolver=find_payment, void=cancel_payment")
    project.paste("operations", code)
    views = project.paste("views", project.find_block(page, "# shop/views.py"))
    project.serve(views.payments if project.release else views.pay_order)
    return Shop(banks.Processor(project.processor), has_orders=not project.release)


def any_processor_with_void(project):
    return any_processor(project, with_void=True)


def form(project):
    class PaymentForm(forms.Form):
        card = forms.CharField()
        if project.release:
            amount = forms.IntegerField()

    def charge(amount, card, *, key, timeout):
        body = {"amount": amount, "token": card, "reference": key}
        options = {"json": body, "headers": {"Idempotency-Key": key}, "timeout": timeout, "declined": [402]}
        return send_request(project.client, "POST", "/payments", **options).json()

    project.paste_orders()
    names = {"PaymentForm": PaymentForm, "processor": SimpleNamespace(charge=charge)}
    if project.release:
        names |= {"record": lambda charge: None, "redirect": None}
    code = project.find_block("docs/how-to/forms.md", "def pay(request").replace('redirect("thanks")', 'redirect("/")')
    project.serve(project.paste("views", code, **names).pay)
    cards = ("good", "good", "declined")  # That processor answers at once.
    bank = banks.Processor(project.processor)
    return Shop(bank, token_field="card", is_form=True, cards=cards, has_orders=not project.release)


def tutorial(project):
    page = "docs/tutorial/card-payments.md"
    processor = project.processor
    processor.paid, processor.failed = "succeeded", "declined"
    processor.present = lambda found: found[0] if found else None
    project.settings.PROCESSOR = processor.address
    del registry["payments.pay_order"]  # The example has one of that name.
    for name in ("processor", "operations", "views"):
        project.paste(name, project.find_block(page, f"# payments/{name}.py"))
    project.serve(project.app.views.OrderViewSet.as_view({"post": "pay"}))
    return Shop(banks.Processor(processor), token_field="card", cards=("good", "good", "declined"))


def example_project(project):
    processor = project.processor
    processor.paid, processor.failed = "succeeded", "declined"
    processor.present = lambda found: {"charges": found}
    cards = ("good", "good", "declined")
    return Shop(banks.Processor(processor), "/api/orders/{pk}/pay/", "card", cards=cards, model=payments_models.Order)


def readme(project):
    project.settings.STRIPE_API_KEY = "sk_test_none"
    local = partial(Stripe, base_addresses={"api": project.stripe.url})
    project.monkeypatch.setattr("django_idempotency.stripe.Stripe", local)
    pay = project.paste("operations", project.find_block("README.md", "@operation"), save_payment=lambda *_: None).pay

    @idempotent(mode=IdempotencyMode.PHASED)
    @api_view(["POST"])
    def view(request, pk=None):
        arguments = {"amount": request.data["amount"]} if project.release else {"user_id": request.user.pk}
        answer = pay(order_id=pk, token=request.data["token"], **arguments)
        return Response(answer.data, status=answer.status)

    project.serve(view)
    cards = ("good", "good", "declined", "3ds")  # The README leaves debits to the guide.
    return Shop(banks.Stripe(project.stripe), cards=cards, status_for_strangers=409, has_orders=not project.release)


# The two guides to Stripe print the code of the example. The routes that they printed before still work as they did.


def stripe(project):
    url = "/marketplace/payments/" if project.release else "/marketplace/orders/{pk}/pay/"
    cards = ("good", "declined", "slow", "3ds", "3ds", "3ds")
    bank = banks.Stripe(project.stripe)
    return Shop(bank, url, cards=cards, webhook="/marketplace/events/", has_orders=not project.release)


def stripe_checkout(project):
    url = "/bookshop/" if project.release else "/bookshop/orders/{pk}/pay/"
    options = {"model": bookshop_models.Order, "webhook": "/bookshop/events/", "has_orders": not project.release}
    return Shop(banks.Stripe(project.stripe), url, is_form=True, **options)
