"""Generated visits of a form: a seed chooses a shop, and what its customer does there.

The customer knows only what she means to order. After each of her steps, exactly that must have been ordered and
mailed, once. Her browser takes each key from the page that it was sent.
"""

from collections import defaultdict
from copy import deepcopy
from dataclasses import dataclass, field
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
from tests.acceptance.scenarios.site import REPLAYED, effect
from tests.support.databases.claim_paths import PATHS, taking
from tests.support.timing.crowds import Crowd

from . import pages
from .pages import let_seconds_pass, read_key

RUN = "Run"
"""This header numbers the runs of the view."""


@dataclass
class World:
    """What the shop knows outside its database."""

    texts: list[str] = field(default_factory=list)
    is_sold_out: bool = False


def header_or_form(request):
    return request.headers.get("Idempotency-Key") or from_form(request)


class OrderForm(pages.OrderForm):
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
    """As with htmx, which gets the errors in a fragment. Otherwise, they come on a new page, with a new key."""
    resubmits: bool
    """After Back, the browser has not kept a page of errors, and sends its request again."""
    has_forms_js: bool
    sends_time: bool
    """A script puts the time of each click into a field."""
    has_key_function: bool
    claim_path: str
    """On a new connection to PostgreSQL, a request takes the path ``plain``."""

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
            page_stays=toss(),
            resubmits=toss(0.7),
            has_forms_js=toss(0.3),
            sends_time=toss(0.3),
            has_key_function=toss(0.3),
            claim_path=random.choice(PATHS),
        )

    @property
    def replays_errors(self):
        """The manual says that errors without a write release the key in a fragment."""
        return self.mode is IdempotencyMode.AT_MOST_ONCE or not self.page_stays

    @property
    def errors_spend_key(self):
        """The manual says that a key is spent once its view has written, or has run in AT_MOST_ONCE mode."""
        has_written = self.before_validation == "writes" and self.mode is not IdempotencyMode.PHASED
        return has_written or self.mode is IdempotencyMode.AT_MOST_ONCE

    def make_view(self, world):
        runs = count()
        policy = {} if self.has_login else {"scope": lambda request: "a guest"}
        if self.mode is IdempotencyMode.PHASED:  # There, a success without an operation needs a rule.
            policy["outcomes"] = OutcomeRules(by_status={204: Decision.RELEASE})

        @idempotent_view(
            key=header_or_form if self.has_key_function else from_form, mode=self.mode, endpoint="order", **policy
        )
        def view(request):
            response = self.serve(request, world)
            response[RUN] = next(runs)
            return response

        return login_required(view) if self.has_login else view

    def serve(self, request, world):
        if request.method == "GET":
            return render(request, "page.html")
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
            name = request.POST["name"]
            if name.startswith("partly"):  # As in an import, whose good rows are saved.
                act(name, self.effects)
            elif name.startswith("unconfirmed"):  # An SMS with a code, which leaves no trace in the database.
                world.texts.append(name)
            return show(request, "fragment.html" if self.page_stays else "page.html", {"form": form})
        if world.is_sold_out:
            return show(request, "sold_out.html", status=400)
        if self.mode is IdempotencyMode.PHASED:
            act_in_operation(name=form.cleaned_data["name"], effects=self.effects)
            return redirect("/thanks/")
        act(form.cleaned_data["name"], self.effects)
        return redirect("/thanks/") if self.redirects else show(request, "thanks.html", {"form": form})


def is_thanks(response):
    return response.status_code == 302 or response.content == b"Thank you"


def is_sold_out(response):
    return response.content.startswith(b"Sold out")


def find_shown(responses):
    """Of two clicks at the same time, the browser shows the response to the one that has arrived later."""
    return max(responses, key=lambda each: int(each.get(RUN, -1)))


def is_replayed_validation(response):
    return REPLAYED in response and not is_thanks(response)


@dataclass
class Page:
    key: str
    name: str = ""
    submission: dict | None = None
    """The fields of the POST that this page has answered."""
    sent: str | None = None
    """The name at the last click on the button."""
    ordered: str | None = None
    """The name that was ordered under the key."""
    key_of_script: str | None = None
    """The key that forms.js has made, which it also restores after Back."""
    former_keys: tuple[str, ...] = ()
    """The keys that forms.js has replaced after Back."""

    @property
    def sent_key(self):
        return self.key_of_script or self.key


class Visit:
    def __init__(self, shop, random, site, world):
        self.shop, self.random, self.world = shop, random, world
        self.cookies = site.client("ann").cookies
        self.numbers = count()
        self.history = []
        self.spent_keys = set()  # They have ordered, or the manual lets another request use them up.
        self.new_keys = defaultdict(list)  # For each key, those that its pages of errors have brought.
        self.intended = []
        self.intended_texts = []
        self.steps = []
        self.surprises = []  # They are reported after the effects, which matter more.
        self.open_anew()

    @property
    def page(self):
        return self.history[-1]

    def play(self):
        steps = [self.validate, self.validate, self.send_wrong, self.send_wrong, self.let_captcha_expire]
        steps += [self.order, self.order, self.send_again, self.go_back, self.open_anew]
        steps += [self.correct_and_come_back, self.wait]
        if not self.shop.page_stays:
            steps += [self.find_it_sold_out, self.correct_twice_and_go_back_twice]
        if self.shop.mode is not IdempotencyMode.PHASED:  # There, only an operation may act.
            steps += [self.send_partly_right]
        if self.shop.replays_errors and not self.shop.sends_time:  # Only equal clicks are known to be one.
            steps += [self.ask_for_code]
        for step in (*self.random.choices(steps, k=self.random.randint(2, 7)), self.order):
            self.steps.append(step.__name__)
            step()
            ordered = Transfer.objects.values_list("memo", flat=True)
            mailed = [message.subject for message in mail.outbox]
            for kind, done in (("order", ordered), ("mail", mailed)):
                intended = self.intended if kind in self.shop.effects else []
                assert sorted(done) == sorted(intended), self.describe(f"{kind}: {done} for {intended}")
            texts = self.world.texts
            assert texts == self.intended_texts, self.describe(f"SMS: {texts} for {self.intended_texts}")
            assert not self.surprises, self.describe(self.surprises)

    def describe(self, fault):
        return f"{fault} after {self.steps} in {self.shop}"

    # The steps of the customer.

    def open_anew(self):
        self.history.append(Page(read_key(self.make_client().get("/things/"))))

    def go_back(self):
        if len(self.history) > 1:
            self.history.pop()
            self.load_again()

    def correct_and_come_back(self):
        """After the order, Back leads to the page of errors, where she makes the same correction."""
        self.send_wrong()
        self.order()
        self.load_again()
        self.send_again()

    def correct_twice_and_go_back_twice(self):
        """After the order, she makes the same correction on the first page of errors, which has another key."""
        self.open_anew()
        self.send_wrong()
        self.send_wrong()
        self.order()
        name = self.page.name
        self.load_again()
        self.go_back()
        self.page.name = name
        self.expect_refusal(self.click())

    def wait(self):
        let_seconds_pass(self.random.choice([5, 3600]))

    def find_it_sold_out(self):
        """An hour later, there is stock, and she reloads the page that has refused her."""
        self.open_anew()
        self.type_in("right")
        self.world.is_sold_out = True
        responses = self.click()
        self.expect(responses, is_sold_out)
        self.world.is_sold_out = False
        shown = find_shown(responses)
        self.expect([self.post(shown.submission)], is_sold_out)  # She is only impatient.
        let_seconds_pass(3600)
        self.expect([self.post(shown.submission)], is_sold_out if self.shop.errors_spend_key else is_thanks)
        if not self.shop.errors_spend_key:
            self.page.ordered = self.page.name
            self.intended.append(self.page.name)
        self.spent_keys.add(self.page.sent_key)

    def validate(self):
        """A script sends a field to the view, perhaps with a value that it has sent before."""
        self.page.name = self.random.choice(["right", "wrong"])
        first, again = (self.post(self.fill_in(validate="name")) for _ in range(2))
        if self.is_key_spent():
            self.expect_refusal([each for each in (first, again) if not is_replayed_validation(each)])
            return
        if self.shop.mode is IdempotencyMode.AT_MOST_ONCE:
            self.spent_keys.add(self.page.sent_key)
        self.expect([first], lambda each: each.status_code in (200, 204))
        if self.shop.mode is not IdempotencyMode.PHASED and not self.shop.sends_time:
            self.expect([again], lambda each: REPLAYED in each)  # The view may have called another system.

    def send_wrong(self):
        self.type_in("wrong")
        self.expect_errors(self.click())

    def send_partly_right(self):
        self.type_in("partly right")
        clicks = self.click()
        if not self.is_key_spent():
            self.intended.append(self.page.name)
        self.expect_errors(clicks, has_acted=True)

    def ask_for_code(self):
        self.type_in("unconfirmed")
        clicks = self.click()
        if not self.is_key_spent():
            self.intended_texts.append(self.page.name)
        self.expect_errors(clicks)

    def let_captcha_expire(self):
        """The customer solves it again, and sends the same fields, because its token is not compared."""
        self.type_in("right")
        self.expect_errors(self.click(captcha="expired"))
        if self.is_key_spent():  # She must change the form to get a new key from forms.js.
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

    def load_again(self):
        page = self.page
        if page.submission and self.shop.resubmits:
            response = self.post(page.submission)
            self.expect([response], read_key)
            page.key = read_key(response)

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
        self.spent_keys.add(self.page.sent_key)

    def is_key_spent(self):
        return self.is_spent(self.page.sent_key) or any(map(self.has_led_to_order, self.page.former_keys))

    def has_led_to_order(self, key):
        """A key that has only brought a page of errors has not ordered."""
        later = self.new_keys[key]
        return any(self.has_led_to_order(each) if self.new_keys[each] else each in self.spent_keys for each in later)

    def is_spent(self, key):
        """The manual says that a key is spent once that of a later page of errors is."""
        return key in self.spent_keys or any(map(self.is_spent, self.new_keys[key]))

    def expect_refusal(self, responses):
        self.surprises += [each for each in responses if each.status_code not in (422, 410)]  # Ten 422s lock the key.

    def expect_errors(self, responses, has_acted=False):
        if self.is_key_spent():
            self.expect_refusal(responses)
            return
        self.expect(responses, lambda each: b"errorlist" in each.content)
        if has_acted or self.shop.errors_spend_key:
            self.spent_keys.add(self.page.sent_key)
        shown = find_shown(responses)
        if key := read_key(shown):
            self.new_keys[self.page.sent_key].append(key)
            self.history.append(Page(key, self.page.name, shown.submission))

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
            page.former_keys = () if self.shop.page_stays else (*page.former_keys, page.sent_key)
            page.key_of_script, page.ordered = str(uuid4()), None
        page.sent = page.name
        how = self.random.choice(["once", "once", "twice", "twice at the same time"])
        self.steps.append(how)
        if how == "twice at the same time" and connection.vendor != "sqlite":  # SQLite has one writer.
            with Crowd(2) as crowd:
                return crowd.at_once(2, lambda: self.post(self.fill_in(captcha)))
        return [self.post(self.fill_in(captcha)) for _ in range(1 if how == "once" else 2)]

    def fill_in(self, captcha="solved", **fields):
        fields |= {"_idempotency_key": self.page.sent_key, "name": self.page.name, "h-captcha-response": captcha}
        if self.page.former_keys:
            fields["_idempotency_former_keys"] = " ".join(self.page.former_keys)
        if self.shop.sends_time:
            fields["time"] = uuid4()
        return fields

    def post(self, fields):
        response = self.make_client().post("/things/", fields)
        response.submission = fields
        return response

    def make_client(self):
        client = Client()
        client.cookies = deepcopy(self.cookies)
        return client


def play_visit(seed, site, in_atomic_requests):
    random = Random(seed)
    shop = Shop.choose(random)
    in_atomic_requests(shop.atomic_requests)
    world = World()
    site.add(shop.make_view(world))
    mail.outbox.clear()
    with taking(shop.claim_path):
        Visit(shop, random, site, world).play()
