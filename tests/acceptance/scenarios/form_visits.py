"""Generated visits of a form: a seed chooses a shop, and what its customer does there.

The customer knows only what she means to order. After each of her steps, exactly that must have been ordered and
mailed, once.
"""

from copy import deepcopy
from dataclasses import dataclass, replace
from itertools import count
from random import Random
from typing import NamedTuple
from uuid import uuid4

from django import forms
from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import Group, User
from django.core import mail
from django.db import connection, transaction
from django.http import HttpResponse
from django.shortcuts import redirect, render
from django.template.response import TemplateResponse
from django.test import Client

from django_idempotency import Decision, IdempotencyMode, OutcomeRules
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from django_idempotency.operations import operation
from example_project.payments.models import Transfer
from tests.support.timing.crowds import Crowd

from .site import REPLAYED, effect

TEMPLATES = {"form.html": "{{ form.errors }}", "thanks.html": "Thank you"}


class OrderForm(forms.Form):
    name = forms.RegexField("^right")

    def clean(self):
        if self.data["h-captcha-response"] == "expired":
            raise forms.ValidationError("The captcha has expired.")


def act(name, effects):
    if "order" in effects:
        effect(name)
    if "mail" in effects:
        mail.send_mail(name, "", None, ["shop@example.com"])


@operation("form_visits.order")
def act_in_operation(op, name, effects):
    return op.finish(lambda: act(name, effects), status=302, headers=[("Location", "/thanks/")])


class Shop(NamedTuple):
    mode: IdempotencyMode
    atomic_requests: bool
    has_login: bool
    uses_render: bool
    effects: str
    redirects: bool
    before_validation: str
    """``locks`` a row, or ``writes`` as a captcha does that deletes its challenge."""
    page_stays: bool
    """As with htmx. Otherwise, a page with errors is a new one in the history, and has a new key."""
    has_forms_js: bool
    sends_time: bool
    """A script puts the time of each click into a field."""

    @classmethod
    def choose(cls, random):
        def toss(chance=0.5):
            return random.random() < chance

        return cls(
            mode=random.choice([*IdempotencyMode, IdempotencyMode.ATOMIC]),
            atomic_requests=toss(),
            has_login=toss(0.7),
            uses_render=toss(),
            effects=random.choice(["order", "mail", "order and mail"]),
            redirects=toss(0.3),
            before_validation=random.choice(["", "", "locks", "writes"]),
            page_stays=toss(0.7),
            has_forms_js=toss(0.3),
            sends_time=toss(0.3),
        )

    def make_view(self):
        policy = {} if self.has_login else {"scope": lambda request: "a guest"}
        if self.mode is IdempotencyMode.PHASED:  # There, a success without an operation needs a rule.
            policy["outcomes"] = OutcomeRules(by_status={204: Decision.RELEASE})

        @idempotent_view(key=from_form, mode=self.mode, endpoint="order", **policy)
        def view(request):
            return self.serve(request)

        return login_required(view) if self.has_login else view

    def serve(self, request):
        if "validate" in request.POST:
            status = 204 if self.mode is IdempotencyMode.PHASED else 200
            return HttpResponse(OrderForm(request.POST).errors.as_text(), status=status)
        if self.before_validation == "locks":
            with transaction.atomic():
                User.objects.select_for_update().get(username="ann")
        elif self.before_validation == "writes":
            Group.objects.create(name=uuid4())
        show = render if self.uses_render else TemplateResponse
        form = OrderForm(request.POST)
        if not form.is_valid():
            return show(request, "form.html", {"form": form})
        if self.mode is IdempotencyMode.PHASED:
            act_in_operation(name=form.cleaned_data["name"], effects=self.effects)
            return redirect("/thanks/")
        act(form.cleaned_data["name"], self.effects)
        return redirect("/thanks/") if self.redirects else show(request, "thanks.html", {"form": form})


def is_thanks(response):
    return response.status_code == 302 or response.content == b"Thank you"


def is_replayed_validation(response):
    return REPLAYED in response and not is_thanks(response)


@dataclass
class Page:
    key: str
    name: str = ""
    sent: str | None = None
    """The name at the last click on the button."""
    ordered: str | None = None
    """The name that was ordered under the key."""
    was_validated: bool = False


class Visit:
    def __init__(self, shop, random, site):
        self.shop, self.random = shop, random
        self.cookies = site.client("ann").cookies
        self.numbers = count()
        self.history = []
        self.intended = []
        self.steps = []
        self.surprises = []  # They are reported after the effects, which matter more.
        self.open_anew()

    @property
    def page(self):
        return self.history[-1]

    def play(self):
        steps = [self.validate, self.validate, self.send_wrong, self.send_wrong, self.let_captcha_expire]
        steps += [self.order, self.order, self.send_again, self.go_back, self.open_anew]
        for step in (*self.random.choices(steps, k=self.random.randint(2, 7)), self.order):
            self.steps.append(step.__name__)
            step()
            ordered = Transfer.objects.values_list("memo", flat=True)
            mailed = [message.subject for message in mail.outbox]
            for kind, done in (("order", ordered), ("mail", mailed)):
                intended = self.intended if kind in self.shop.effects else []
                assert sorted(done) == sorted(intended), self.describe(f"{kind}: {done} for {intended}")
            assert not self.surprises, self.describe(self.surprises)

    def describe(self, fault):
        return f"{fault} after {self.steps} in {self.shop}"

    # The steps of the customer.

    def open_anew(self):
        self.history.append(Page(str(uuid4())))

    def go_back(self):
        if len(self.history) > 1:
            self.history.pop()

    def validate(self):
        """A script sends a field to the view, perhaps with a value that it has sent before."""
        self.page.name = self.random.choice(["right", "wrong"])
        first, again = self.post(validate="name"), self.post(validate="name")
        if self.is_key_spent():
            self.expect_refusal([each for each in (first, again) if not is_replayed_validation(each)])
            return
        self.page.was_validated = True
        self.expect([first], lambda each: each.status_code in (200, 204))
        if self.shop.mode is not IdempotencyMode.PHASED and not self.shop.sends_time:
            self.expect([again], lambda each: REPLAYED in each)  # The view may have called another system.

    def send_wrong(self):
        self.type_in("wrong")
        self.expect_errors(self.click())

    def let_captcha_expire(self):
        """The customer solves it again, and sends the same fields, because its token is not compared."""
        self.type_in("right")
        self.expect_errors(self.click(captcha="expired"))
        # The manual says that a refused request does not run again if it has written or locked, or may have acted.
        if self.shop.before_validation or self.shop.mode is IdempotencyMode.AT_MOST_ONCE:
            self.type_in("right")
        self.send_right()

    def order(self):
        self.type_in("right")
        self.send_right()

    def send_again(self):
        if self.page.name != self.page.ordered:
            return
        responses = self.click()
        if self.shop.sends_time:
            self.expect_refusal(responses)
        else:
            self.expect(responses, is_thanks)

    # What the browser does, and what the customer expects.

    def type_in(self, word):
        self.page.name = f"{word} {next(self.numbers)}"

    def send_right(self):
        responses = self.click()
        if self.is_key_spent():
            self.expect_refusal(responses)
            return
        self.expect(responses, is_thanks)
        self.page.ordered = self.page.name
        self.intended.append(self.page.name)

    def is_key_spent(self):
        """The manual says that a key serves one order, and that no 200 gives way in AT_MOST_ONCE mode."""
        is_validation_recorded = self.page.was_validated and self.shop.mode is IdempotencyMode.AT_MOST_ONCE
        return self.page.ordered is not None or is_validation_recorded

    def expect_refusal(self, responses):
        self.surprises += [each for each in responses if each.status_code not in (422, 410)]  # Ten 422s lock the key.

    def expect_errors(self, responses):
        if self.is_key_spent():
            self.expect_refusal(responses)
            return
        self.expect(responses, lambda each: b"errorlist" in each.content)
        if not self.shop.page_stays:
            self.history.append(replace(self.page, key=str(uuid4()), sent=None, was_validated=False))

    def expect(self, responses, is_wanted):
        """The manual says that a second click can get 422 if it has another time than the first."""
        others = [each for each in responses if not is_wanted(each)]
        if self.shop.sends_time and len(others) < len(responses):
            self.expect_refusal(others)
        else:
            self.surprises += others

    def click(self, captcha="solved"):
        """Click once or twice, and return the responses."""
        page = self.page
        if self.shop.has_forms_js and page.sent not in (None, page.name):
            page.key, page.ordered, page.was_validated = str(uuid4()), None, False
        page.sent = page.name
        how = self.random.choice(["once", "once", "twice", "twice at the same time"])
        self.steps.append(how)
        if how == "twice at the same time" and connection.vendor != "sqlite":  # SQLite has one writer.
            with Crowd(2) as crowd:
                return crowd.at_once(2, lambda: self.post(captcha))
        return [self.post(captcha) for _ in range(1 if how == "once" else 2)]

    def post(self, captcha="solved", **fields):
        fields |= {"_idempotency_key": self.page.key, "name": self.page.name, "h-captcha-response": captcha}
        if self.shop.sends_time:
            fields["time"] = uuid4()
        client = Client()
        client.cookies = deepcopy(self.cookies)
        return client.post("/things/", fields)


def play_visit(seed, site, in_atomic_requests):
    random = Random(seed)
    shop = Shop.choose(random)
    in_atomic_requests(shop.atomic_requests)
    site.add(shop.make_view())
    mail.outbox.clear()
    Visit(shop, random, site).play()
