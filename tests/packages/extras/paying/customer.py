"""A customer who presses everything, while the bank fails, workers die and sweeps come at any time."""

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
from django_idempotency.testing.sending import send_in_workers

KILLS = (*failpoints.OF_AN_OPERATION, "after_claim", "before_seal", "after_seal", "after_commit")
PAUSES = (timedelta(seconds=5), timedelta(minutes=2), timedelta(minutes=7))
STEPS = 12


class PaidTwice(AssertionError):
    pass


def log_in(name):
    browser = Client(raise_request_exception=False)
    browser.user = User.objects.create(username=f"{name} {uuid4().hex}", email="a@example.com")
    browser.force_login(browser.user)
    return browser


class Visit:
    """One order. The seed decides everything but the order of simultaneous requests."""

    def __init__(self, shop, seed):
        self.shop, self.bank = shop, shop.bank
        self.random = Random(seed)
        self.bank.server.reset()
        self.browser = log_in("customer")
        self.order = shop.place_order(self.browser.user)
        self.sent = []
        """The key and the token of each form that was submitted."""
        self.tabs = []
        """Each response that the customer has got, and can go on from."""
        self.events = []

    def play(self):
        actions = {
            self.reload: 6,
            self.retry: 2,
            self.go_back: 1,
            self.change_the_card: 1,
            self.click_twice: 1,
            self.pay_in_two_tabs: 1,
            self.kill_a_worker: 2,
            self.confirm_in_a_tab: 5,
            self.let_a_stranger_pay: 1,
            self.break_the_bank: 3,
            self.settle_debits: 1,
            self.deliver_some_events: 3,
            self.wait: 2,
            self.sweep: 2,
            self.wait_for_days: 0.3,
        }
        for action in [self.break_the_bank, self.reload, *self.random.choices([*actions], actions.values(), k=STEPS)]:
            print(action.__name__)
            action()
            self.count_charges()

    def check_the_end(self):
        """Once all is quiet, the order agrees with the bank. If it was not paid, it can be paid now."""
        self.calm_down()
        if not self.count_charges():
            assert self.read_status() != "paid"
            self.bank.confirm(self.press(str(uuid4()), self.shop.make_token("good")), "good")
        self.confirm_in_every_tab()
        self.calm_down()
        self.count_charges()
        assert (self.bank.list_amounts(), self.read_status()) == ([self.shop.price], "paid")

    def count_charges(self):
        amounts = self.bank.list_amounts()
        if len(amounts) > 1:
            raise PaidTwice(amounts)
        return len(amounts)

    def read_status(self):
        self.order.refresh_from_db()
        return self.order.status

    # The customer

    def fill_in_form(self):
        self.sent.append((str(uuid4()), self.choose_token()))
        return self.sent[-1]

    def choose_token(self):
        return self.shop.make_token(self.random.choice(self.shop.cards))

    def press(self, key, token):
        response = self.shop.press(self.browser, self.order, key, token)
        self.see(response)
        return response

    def press_in_workers(self, send, count, armed=""):
        for response in send_in_workers(send, count, armed):
            if response is not None:
                self.see(response)

    def see(self, response):
        print("   ", response.status_code, response.get("Location") or response.content[:100])
        assert response.status_code in (201, 302, 303, 402, 409, 422, 503)
        self.tabs.append(response)

    def reload(self):
        self.press(*self.fill_in_form())

    def retry(self):
        self.press(*self.sent[-1])

    def go_back(self):
        self.press(*self.random.choice(self.sent))

    def change_the_card(self):
        key, _ = self.sent[-1]
        self.press(key, self.choose_token())

    def click_twice(self):
        form = self.fill_in_form()
        self.press_in_workers(lambda: self.shop.press(self.browser, self.order, *form), 2)

    def pay_in_two_tabs(self):
        token = self.choose_token()
        self.press_in_workers(lambda: self.shop.press(self.browser, self.order, str(uuid4()), token), 2)

    def kill_a_worker(self):
        form = self.fill_in_form() if self.random.random() < 0.7 else self.sent[-1]
        armed = f"{self.random.choice(KILLS)}:kill"
        self.press_in_workers(lambda: self.shop.press(self.browser, self.order, *form), 1, armed)

    def confirm_in_a_tab(self):
        tab = self.random.choice([self.tabs[-1], self.random.choice(self.tabs)])
        self.bank.confirm(tab, self.random.choice(["good", "declined", "declined", "slow"]))

    def confirm_in_every_tab(self):
        for response in self.tabs:
            self.bank.confirm(response, "good")
        self.count_charges()

    def let_a_stranger_pay(self):
        if self.shop.has_orders:
            response = self.shop.press(log_in("stranger"), self.order, str(uuid4()), self.shop.make_token("good"))
            assert response.status_code == self.shop.status_for_strangers

    # The bank, and time

    def break_the_bank(self):
        self.bank.plan([self.random.choice(self.bank.faults)] * self.random.choice([0, 0, 1, 1, 4]))

    def settle_debits(self):
        self.bank.settle(succeeds=self.random.random() < 0.5)

    def deliver_some_events(self):
        """They come late, in any order, and more than once."""
        self.events += self.bank.take_events()
        self.shop.deliver(self.random.sample(self.events, self.random.randint(0, len(self.events))))

    def wait(self):
        let_time_pass("default", self.random.choice(PAUSES))

    def wait_for_days(self):
        let_time_pass("default", timedelta(days=2))
        self.bank.let_days_pass()

    def sweep(self):
        self.wait()
        list(sweep("default", limit=100))

    def calm_down(self):
        """The bank is back, and its events arrive. A person decides what the sweeper cannot, as the runbook says."""
        self.bank.plan([])
        for pause in [timedelta(minutes=2)] * 2 + [timedelta(hours=10)] * 4:
            self.settle_debits()
            self.events += self.bank.take_events()
            self.shop.deliver(self.random.sample(self.events, len(self.events)))
            self.events = []
            if not claims_in_flight("default").exists():
                return
            let_time_pass("default", pause)
            self.decide_reviews()
            list(sweep("default", limit=100))
        raise AssertionError(f"Unfinished: {[claim.held_reason for claim in claims_in_flight('default')]}")

    def decide_reviews(self):
        reviews = claims_in_flight("default").filter(needs_review())
        for seen in reviews.values_list("pk", "owner_token", "lease_expires_at"):
            progress = store_for("default").find(seen[0]).progress
            print("a person decides", progress.open_call)
            key = progress.open_call.key
            answer_by_person("default", ClaimVersion(*seen), lambda: None, key, self.bank.look_up(key))
