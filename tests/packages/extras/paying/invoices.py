"""The operation `collect` of the guide to Stripe, and the one that the README of 0.7.0 had."""

from dataclasses import dataclass
from datetime import date, timedelta
from typing import Any

from rest_framework.decorators import api_view
from rest_framework.response import Response

from django_idempotency import IdempotencyMode
from django_idempotency.drf import idempotent
from example_project.storefront.models import Invoice

from . import banks
from .shop import PRICE, Shop
from .storefront import load, run_task
from .visit import MovedTwice

GUIDE = "docs/how-to/stripe.md"


@dataclass
class Invoices(Shop):
    """A press is a run of the daily task, and a new key is a new day."""

    collect: Any = None
    warning_of_stale_saves: tuple = (GUIDE, "Never call a plain `invoice.save()` on an invoice that exists.")
    warning_of_marks: tuple = (GUIDE, "Let staff mark only an open invoice as paid")

    def place_order(self, owner):
        return Invoice.objects.create(amount=PRICE, customer="cus_1")

    def select_payables(self, order):
        return Invoice.objects.filter(pk=order.pk, status="open")

    def press(self, browser, order, key, token):
        Invoice.objects.update(payment_method=token)
        day = date(2027, 1, 1) + timedelta(days=int(key.replace("-", ""), 16) % 2_000_000)
        return run_task(self.collect, invoice_id=order.pk, day=day)

    def run_jobs(self):
        load("invoices").check_invoices()


def paste_readme(project):
    project.use_the_stand_in_for_stripe()
    return project.paste("operations", project.find_block("README.md", "@operation"), save_payment=lambda *_: None)


def invoice(project):
    options = {"model": Invoice, "has_orders": False, "cards": ("good", "declined", "declined", "3ds", "slow")}
    return Invoices(banks.Stripe(project.stripe), collect=load("collecting").collect, **options)


def order_in_an_earlier_readme(project):
    pay = paste_readme(project).pay
    has_orders = project.release != "0.6.0"

    @idempotent(mode=IdempotencyMode.PHASED)
    @api_view(["POST"])
    def view(request, pk=None):
        arguments = {"user_id": request.user.pk} if has_orders else {"amount": request.data["amount"]}
        answer = pay(order_id=pk, token=request.data["token"], **arguments)
        return Response(answer.data, status=answer.status)

    project.serve(view)
    cards = ("good", "declined", "3ds", "app")  # Those READMEs leave debits to the guide.
    return Shop(banks.Stripe(project.stripe), cards=cards, status_for_strangers=409, has_orders=has_orders)


RECIPES = [invoice]
FAILING = [(order_in_an_earlier_readme, release, MovedTwice) for release in ("0.6.0", "0.7.0")]
PLAYED = {(GUIDE, "shop.collect")}
