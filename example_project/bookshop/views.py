from __future__ import annotations

import json
import logging

import stripe
from django import forms
from django.conf import settings
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect
from django.template.response import TemplateResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_POST

from django_idempotency import IdempotencyMode
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body, from_form
from django_idempotency.signatures import StripeSignature
from django_idempotency.webhooks import webhook_policy

from . import orders
from .checkout import expire_left_session, pay_order, start_checkout
from .events import handle_event
from .models import Order, Product
from .settling import settle_order

logger = logging.getLogger(__name__)


class OrderForm(forms.Form):
    product = forms.ChoiceField(choices=[(each.value, each.label) for each in (Product.BOOK, Product.CLUB)])


@never_cache
@login_required(login_url="rest_framework:login")
@idempotent_view(key=from_form, mode=IdempotencyMode.PHASED)
def buy(request: HttpRequest) -> HttpResponse:
    form = OrderForm(request.POST or None)
    if form.is_valid():
        site = request.build_absolute_uri("/")
        arguments = {"owner": request.user.pk, "site": site, **form.cleaned_data}
        start_checkout(**arguments)
        return HttpResponse()  # The response gets the status and the Location of the operation.
    return TemplateResponse(request, "bookshop/buy.html", {"form": form})


@require_POST
@login_required(login_url="rest_framework:login")
@idempotent_view(key=from_form, mode=IdempotencyMode.PHASED)
def pay(request: HttpRequest, pk: str) -> HttpResponse:
    order = get_object_or_404(Order, pk=pk, owner=request.user)
    expire_left_session(order)
    pay_order(order=order.pk, site=request.build_absolute_uri("/"))
    return HttpResponse()  # The response gets the status and the Location of the operation.


@never_cache
@login_required(login_url="rest_framework:login")
def show_order(request: HttpRequest, pk: str) -> HttpResponse:
    order = get_object_or_404(Order, pk=pk, owner=request.user)
    try:
        settle_order(order, may_cancel=False)
    except stripe.StripeError:
        logger.exception("Order %s has to wait for its webhook.", order.pk)
    order.refresh_from_db()
    form = OrderForm(initial={"product": order.product})
    return TemplateResponse(request, "bookshop/order.html", {"order": order, "form": form})


@require_POST
@login_required(login_url="rest_framework:login")
def change_order(request: HttpRequest, pk: str) -> HttpResponse:
    order = get_object_or_404(Order, pk=pk, owner=request.user)
    form = OrderForm(request.POST)
    if not form.is_valid():
        return TemplateResponse(request, "bookshop/order.html", {"order": order, "form": form}, status=400)
    expire_left_session(order)
    if orders.change_product(order.pk, form.cleaned_data["product"]):
        return redirect("bookshop:order", order.pk)
    order.refresh_from_db()
    context = {"order": order, "form": form, "is_change_refused": True}
    return TemplateResponse(request, "bookshop/order.html", context, status=409)


@idempotent_view(webhook_policy("stripe", key=from_body("id"), verify=StripeSignature(settings.STRIPE_WEBHOOK_SECRET)))
def stripe_event(request: HttpRequest) -> HttpResponse:
    handle_event(json.loads(request.body))
    return HttpResponse()
