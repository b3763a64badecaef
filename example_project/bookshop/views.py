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
from .checkout import pay_order, start_checkout
from .events import handle_event
from .models import Order, Payment, Product
from .settling import expire_left_session, settle_order

logger = logging.getLogger(__name__)


class OrderForm(forms.Form):
    product = forms.ChoiceField(choices=Product.choices)


def render_order(
    request: HttpRequest, pk: str, *, status: int = 200, problem: str = "", form: OrderForm | None = None
) -> HttpResponse:
    order = Order.objects.get(pk=pk)
    payment = Payment.objects.filter(order=order).first()
    cart = payment if payment and payment.status == "paid" else order
    form = form or OrderForm(initial={"product": cart.product})
    context = {"order": order, "payment": payment, "cart": cart, "euros": cart.amount / 100, "form": form}
    notices = {"problem": problem, "is_old_tab": status == 409 or "old-tab" in request.GET}
    return TemplateResponse(request, "bookshop/order.html", {**context, **notices}, status=status)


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
    if request.POST.get("amount") != str(order.amount):
        return render_order(request, pk, status=409, problem="Your order has changed. Please check it before you pay.")
    expire_left_session(order.pk)
    pay_order(order=order.pk, shown=order.amount, site=request.build_absolute_uri("/"))
    return HttpResponse()  # The response gets the status and the Location of the operation.


@never_cache
@login_required(login_url="rest_framework:login")
def show_order(request: HttpRequest, pk: str) -> HttpResponse:
    order = get_object_or_404(Order, pk=pk, owner=request.user)
    try:
        settle_order(order.pk, may_cancel=False)  # The customer can be back before the webhook.
    except stripe.StripeError:
        logger.exception("Order %s has to wait for its webhook.", order.pk)
    return render_order(request, pk, problem="The payment has failed." if "failed" in request.GET else "")


@require_POST
@login_required(login_url="rest_framework:login")
def change_order(request: HttpRequest, pk: str) -> HttpResponse:
    order = get_object_or_404(Order, pk=pk, owner=request.user)
    form = OrderForm(request.POST)
    if not form.is_valid():
        return render_order(request, pk, status=400, form=form)
    expire_left_session(order.pk)
    if orders.change_product(order.pk, form.cleaned_data["product"]):
        return redirect("bookshop:order", order.pk)
    return render_order(request, pk, status=409, problem="This order cannot be changed at present.")


@idempotent_view(webhook_policy("stripe", key=from_body("id"), verify=StripeSignature(settings.STRIPE_WEBHOOK_SECRET)))
def stripe_event(request: HttpRequest) -> HttpResponse:
    handle_event(json.loads(request.body))
    return HttpResponse()
