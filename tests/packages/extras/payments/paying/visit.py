"""What every visit meets: the bank fails, workers die, events are late or lost, and sweeps come at any time."""

from datetime import timedelta
from random import Random
from uuid import uuid4

from django.contrib.auth.models import User
from django.test import Client

from django_idempotency import failpoints
from django_idempotency.core.states import ClaimVersion
from django_idempotency.recovery.decisions import answer_by_person
from django_idempotency.recovery.sweeping import sweep
from django_idempotency.storage import store_for
from django_idempotency.storage.ages import claims_in_flight, needs_review
from django_idempotency.testing.operations import let_time_pass
from django_idempotency.testing.repeated_request import send_in_workers

from .back_office import BackOffice
from .races import meet_before_writing

KILLS = (*failpoints.OF_AN_OPERATION, "after_claim", "before_seal", "after_seal", "after_commit")
PAUSES = (timedelta(seconds=5), timedelta(minutes=2), timedelta(minutes=7))
STEPS = 12


class MovedTwice(AssertionError):
    """Money has moved twice for one purpose."""


class PaidUnseenAmount(AssertionError):
    """A tab has begun to pay an amount that it did not show."""


class CannotTryAgain(AssertionError):
    """No money has moved, and a good attempt moves none either."""


class LeftOpen(AssertionError):
    """The shop still waits for something that has ended at the bank, or should have ended it."""


def log_in(name, **fields):
    browser = Client(raise_request_exception=False)
    browser.user = User.objects.create(username=f"{name} {uuid4().hex}", email="a@example.com", **fields)
    browser.force_login(browser.user)
    return browser


class Visit:
    """One order. The seed decides everything but the order of simultaneous requests."""

    def __init__(self, shop, seed, browser):
        self.shop, self.bank, self.browser = shop, shop.bank, browser
        self.random = Random(seed)
        self.bank.server.reset()
        self.order = shop.place_order(browser.user)
        self.sent = []
        """The key and the content of each form that was submitted."""
        self.tabs = []
        """Each response that the visitor has got, and can go on from."""
        self.transfers = []
        """The amount of each bank transfer that staff have booked."""
        self.events = []
        self.loses_events = self.random.random() < 0.4
        self.opens_with_a_race = seed % 3 == 1
        self.back_office = BackOffice(self, seed)

    def list_actions(self):
        """Return the visitor's own functions, with their weights."""
        raise NotImplementedError

    def reload(self):
        """Open the page again, and send its form under a new key."""
        raise NotImplementedError

    def check_ledger(self):
        """Raise if the bank has moved more money than was meant."""
        raise NotImplementedError

    def open_with_a_race(self):
        """Send the first two requests at once, under two keys if the recipe allows that."""
        raise NotImplementedError

    def play(self):
        weights = {
            self.reload: 6,
            self.retry: 2,
            self.break_the_bank: 3,
            self.settle: 1,
            self.deliver_some_events: 3,
            self.wait: 2,
            self.sweep: 2,
            self.shop.run_jobs: 1,
            self.wait_for_days: 0.5,
            **self.list_actions(),
            **self.shop.list_own_actions(self),
        }
        opening = self.open_with_a_race if self.opens_with_a_race else self.reload
        actions = [self.break_the_bank, opening, *self.random.choices([*weights], weights.values(), k=STEPS)]
        self.back_office.add_actions(actions)
        for action in actions:
            print(action.__name__)
            action()
            self.check_ledger()
            self.back_office.keep_copies()

    def ask_again(self):
        """Ask once more for what is done already."""
        self.reload()

    def begin_a_debit(self):
        """Begin a payment that stays pending, if the visitor can choose one."""

    def book_transfer(self):
        """Money has come another way, and staff try to book it, whatever else is going on."""
        if self.shop.book_transfer(self.order):
            self.transfers.append(self.shop.read_price(self.order))

    def list_amounts(self):
        """Return all money that has moved, through the bank or by a transfer."""
        return self.bank.list_amounts() + self.transfers

    # Requests

    def send(self, key, content):
        return self.shop.press(self.browser, self.order, key, content)

    def press(self, key, content):
        response = self.send(key, content)
        self.see(response)
        return response

    def retry(self):
        self.press(*self.sent[-1])

    def press_in_workers(self, send, count, armed=""):
        for response in send_in_workers(send, count, armed):
            if response is not None:
                self.see(response)

    def press_twice(self, form):
        self.press_in_workers(lambda: self.send(*form), 2)

    def press_in_two_tabs(self, content):
        self.race(lambda: self.send(str(uuid4()), content))

    def race(self, send):
        self.press_in_workers(meet_before_writing(send), 2)

    def kill(self, send):
        """Run this in a worker that is killed at one of the failpoints, if it gets there."""
        self.press_in_workers(send, 1, f"{self.random.choice(KILLS)}:kill")

    def see(self, response):
        print("   ", response.status_code, response.get("Location") or response.content[:100])
        assert response.status_code in (200, 201, 202, 302, 303, 402, 409, 422, 503)
        self.tabs.append(response)

    # The bank, and time

    def break_the_bank(self):
        self.bank.plan([self.random.choice(self.bank.faults)] * self.random.choice([0, 0, 1, 1, 4]))

    def settle(self):
        """End each debit and each refund that is pending. After a booked transfer, success is the worse end."""
        self.bank.settle(succeeds=self.random.random() < 0.5 or bool(self.transfers))

    def collect_events(self):
        events = self.bank.take_events()
        if not self.loses_events:
            self.events += events

    def deliver_some_events(self):
        """They come late, in any order, and more than once."""
        self.collect_events()
        self.shop.deliver(self.random.sample(self.events, self.random.randint(0, len(self.events))))

    def wait(self):
        self.let_time_pass(self.random.choice(PAUSES))

    def wait_for_days(self, days=2):
        self.let_time_pass(timedelta(days=days))
        self.bank.let_days_pass(days)

    def let_time_pass(self, duration):
        let_time_pass("default", duration)
        self.shop.let_time_pass(duration)

    def sweep(self):
        self.wait()
        list(sweep("default", limit=100))

    def calm_down(self):
        """The bank is back. A person decides what the sweeper cannot, as the runbook says. Then the jobs run."""
        self.bank.plan([])
        for pause in [timedelta(minutes=2)] * 2 + [timedelta(hours=10)] * 5:
            has_unfinished_keys = claims_in_flight("default").exists()
            self.settle()
            self.collect_events()
            assert not self.shop.deliver(self.random.sample(self.events, len(self.events)))
            self.events = []
            if not has_unfinished_keys:
                self.shop.run_jobs()
                self.check_ledger()
                return
            self.let_time_pass(pause)
            self.decide_reviews()
            list(sweep("default", limit=100))
        raise LeftOpen([claim.held_reason for claim in claims_in_flight("default")])

    def decide_reviews(self):
        reviews = claims_in_flight("default").filter(needs_review())
        for seen in reviews.values_list("pk", "owner_token", "lease_expires_at"):
            progress = store_for("default").find(seen[0]).progress
            print("a person decides", progress.open_call)
            key = progress.open_call.key
            answer_by_person("default", ClaimVersion(*seen), lambda: None, key, self.bank.look_up(key))
