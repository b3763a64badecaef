"""The recipes for any processor, as the docs print them, with what the docs leave to their reader."""

from types import SimpleNamespace

from django import forms

from django_idempotency.operations.definitions import registry
from django_idempotency.outbound import send_request
from example_project.payments import models as payments_models

from . import banks
from .shop import Shop
from .visit import MovedTwice


def paste_orders(project):
    if not project.release:
        project.paste("orders", project.find_block("docs/how-to/processors.md", "# shop/orders.py"))


def any_processor(project, *, with_void=False):
    page = "docs/how-to/processors.md"
    paste_orders(project)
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

    paste_orders(project)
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


RECIPES = [any_processor, any_processor_with_void, form, tutorial, example_project]
FAILING = [(any_processor, "0.6.0", MovedTwice), (form, "0.6.0", MovedTwice)]
PLAYED = {
    ("docs/how-to/processors.md", "shop.pay_order"),
    ("docs/how-to/forms.md", "shop.pay_by_form"),
    ("docs/tutorial/card-payments.md", "payments.pay_order"),
}
