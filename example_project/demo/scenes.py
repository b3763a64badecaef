"""What the demo shows: what clients, networks and kernels do to an API, and what its books say afterwards."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from dataclasses import replace
from uuid import uuid4

from ..payments import ledger
from ..payments.factories import AuthorisedChargeFactory
from ..payments.models import Charge, Transfer
from ..payments.webhooks import signed_headers
from .card_scenes import CardScenes
from .client import Request, at_once, send
from .faultproxy import Fault, FaultProxy
from .serving import SHORT_LEASE
from .stage import OPENING_BALANCE, Customer, Stage
from .story import Scene


class Scenes:
    """The scenes in their order. Those that need the card processor are ``CardScenes``."""

    def __init__(self, stage: Stage) -> None:
        self.say, self.claim, self.stage = stage.say, stage.claim, stage
        self.alice, self.bob, self.carol = stage.alice, stage.bob, stage.carol
        self.cards = CardScenes(stage)

    def protected(self) -> Iterator[Scene]:
        yield Scene("The answer is lost, the customer tries again", "charged once", self.answer_lost)
        yield Scene("Twenty requests with one key at once", "charged once", self.in_parallel)
        yield Scene("A worker is killed in the middle of a charge", "charged once", self.worker_killed)
        yield Scene("A worker is killed, and others wait for it", "charged once", self.leaseholder_killed)
        yield Scene("Nothing goes wrong, and the client asks again", "charged once", self.retried)
        yield Scene("Two customers with the same key", "each charged once", self.two_customers)
        yield Scene("One key, another amount", "refused", self.other_amount)
        yield Scene("No key, or not a proper one", "refused", self.bad_keys)
        yield Scene("The account is empty, the client asks again", "declined once", self.declined)
        yield Scene("A provider sends one webhook five times at once", "booked once", self.webhook)
        yield from self.cards.scenes()
        yield Scene("The books", "balanced", self.books)

    def unprotected(self) -> None:
        """What the other scenes prevent."""
        payment = replace(self.cards.payment(self.carol, 20_00), path="/unprotected/card-payments/")
        with FaultProxy(self.stage.api.address) as proxy:
            proxy.fault = Fault.CUT
            lost = self.stage.post(proxy, self.carol, payment)
            self.claim("the client heard nothing", lost.lost, lost)
        retry = self.stage.post(self.stage.api, self.carol, payment)
        self.claim("the retry is paid too", retry.status == 201, retry)
        charges = self.stage.charges((self.carol,))
        self.claim("the bank has taken the money twice", list(charges.values()) == [2], charges)

    def retried(self) -> None:
        charge = self.alice.charge(12_50)
        first = self.stage.post(self.stage.api, self.alice, charge)
        again = self.stage.post(self.stage.api, self.alice, charge)
        self.claim("the charge was made", first.status == 201, first)
        self.stage.claim_replay(first, again)
        self._claim_charged_once(self.alice, charge)

    def answer_lost(self) -> None:
        charge = self.alice.charge(20_00)
        with FaultProxy(self.stage.api.address) as proxy:
            proxy.fault = Fault.CUT
            lost = self.stage.post(proxy, self.alice, charge)
            answered = proxy.next_answered().answers[0]
            self.claim("the client heard nothing", lost.lost, lost)
            self.claim("the API had answered 201", answered.startswith(b"HTTP/1.1 201 "), answered[:20])
            proxy.fault = Fault.PASS
            retry = self.stage.post(proxy, self.alice, charge)
        self.claim("the retry got that very answer", retry.body == answered.partition(b"\r\n\r\n")[2], retry.body)
        self.claim("as a replay", retry.replayed, retry)
        self._claim_charged_once(self.alice, charge)

    def in_parallel(self) -> None:
        charge = self.alice.charge(7_00)
        answers = at_once(20, lambda: self.stage.post(self.stage.api, self.alice, charge))
        made = [answer for answer in answers if answer.status == 201 and not answer.replayed]
        replays = [answer for answer in answers if answer.replayed]
        waiting = [answer for answer in answers if answer.status == 409]
        self.say(f"{len(made)} made the charge, {len(replays)} got a replay, {len(waiting)} heard 409")
        self.claim("exactly one request made the charge", len(made) == 1, [str(answer) for answer in answers])
        others = len(replays) + len(waiting)
        self.claim("everyone else got a replay or a 409", others == 19, [str(answer) for answer in answers])
        bodies = {answer.body for answer in made + replays}
        self.claim("all replays are the same bytes", len(bodies) == 1, bodies)
        self._claim_charged_once(self.alice, charge)

    def worker_killed(self) -> None:
        charge = self.alice.charge(30_00)
        self.stage.lose_worker(self.alice, charge, at="before_seal")
        self._claim_charged(self.alice, charge, times=0, text="the effect went with it")
        retry = self.stage.post(self.stage.fragile, self.alice, charge)
        self.claim("the retry ran", retry.status == 201 and not retry.replayed, retry)
        self.stage.claim_replay(retry, self.stage.post(self.stage.fragile, self.alice, charge))
        self._claim_charged_once(self.alice, charge)

    def leaseholder_killed(self) -> None:
        held = AuthorisedChargeFactory.create(account=self.alice.account, amount=15_00)
        self.alice.spent += held.amount
        capture = Request(f"/api/charges/{held.pk}/capture/", {})
        self.stage.lose_worker(self.alice, capture, at="before_seal")
        early = self.stage.post(self.stage.fragile, self.alice, capture)
        self.claim("an early retry hears 409", early.status == 409 and early.problem == "in-progress", early)
        told = f"and to come back within the lease (told: {early.retry_after} s)"
        self.claim(told, 0 < early.retry_after <= SHORT_LEASE, early.retry_after)
        time.sleep(SHORT_LEASE)
        retry = self.stage.post(self.stage.fragile, self.alice, capture)
        self.claim("then the retry ran", retry.status == 200 and not retry.replayed, retry)
        self.stage.claim_replay(retry, self.stage.post(self.stage.fragile, self.alice, capture))
        captures = held.transfers.filter(kind=Transfer.Kind.CAPTURE).count()
        self.claim("the charge was captured once", captures == 1, captures)

    def two_customers(self) -> None:
        shared = str(uuid4())
        for customer in (self.alice, self.bob):
            charge = customer.charge(5_00, key=shared)
            answer = self.stage.post(self.stage.api, customer, charge)
            self.claim("served, with an answer of their own", answer.status == 201 and not answer.replayed, answer)
            self._claim_charged_once(customer, charge)
        foreign = self.stage.post(self.stage.api, self.bob, self.alice.charge(5_00))
        self.claim("Bob cannot tell whether Alice's account exists", foreign.status == 404, foreign)

    def other_amount(self) -> None:
        charge = self.alice.charge(3_00)
        self.stage.post(self.stage.api, self.alice, charge)
        other = Request(charge.path, {**charge.body, "amount": 4_00}, charge.key)
        refused = self.stage.post(self.stage.api, self.alice, other)
        self.claim("refused as a reused key", (refused.status, refused.problem) == (422, "key-reused"), refused)
        self.claim("without advice to retry", "Retry-After" not in refused.headers, refused.headers)
        self._claim_charged_once(self.alice, charge)

    def bad_keys(self) -> None:
        charge = self.alice.charge(9_00)
        for what, keys in (
            ("no key", ()),
            ("an empty key", (b"",)),
            ("a key of 256 characters", (b"k" * 256,)),
            ("a key outside ASCII", ("schlüssel".encode(),)),
            ("two keys", (b"one", b"two")),
        ):
            answer = self.stage.post(self.stage.api, self.alice, charge, keys=keys)
            expected = "malformed-key" if keys else "missing-key"
            found = f"{answer.status} {answer.problem}"
            self.claim(f"{what}: 400 {expected}", found == f"400 {expected}", found)
        self._claim_charged(self.alice, charge, times=0, text="nothing was charged")

    def declined(self) -> None:
        charge = self.bob.charge(OPENING_BALANCE + 1)
        first = self.stage.post(self.stage.api, self.bob, charge)
        self.claim("the account does not hold that much", first.status == 402, first)
        self.stage.claim_replay(first, self.stage.post(self.stage.api, self.bob, charge))
        kept = list(Charge.objects.filter(reference=charge.body["reference"]).values_list("status", flat=True))
        self.claim("one declined charge is on record", kept == [Charge.Status.DECLINED], kept)

    def webhook(self) -> None:
        body = json.dumps({"account": str(self.bob.account.pk), "amount": 50_00, "currency": "EUR"}).encode()
        headers = {"Content-Type": "application/json", **signed_headers("acme", f"evt_{uuid4().hex}", body)}
        url = f"{self.stage.api.url}/webhooks/acme/"
        answers = at_once(5, lambda: send(url, body, list(headers.items())))
        self.say(", ".join(str(answer) for answer in answers))
        statuses = {answer.status for answer in answers}
        self.claim("each was accepted, or told to come again", 201 in statuses <= {201, 409}, statuses)
        self.bob.spent -= 50_00
        self.stage.claim_balance(self.bob)
        forged = send(url, body, list({**headers, "Webhook-Signature": "0" * 64}.items()))
        self.claim("a forged signature: 403", forged.status == 403, forged)

    def books(self) -> None:
        self.claim("every transfer adds up to nothing", ledger.is_balanced(), list(ledger.unbalanced_transfers()))
        self.cards.claim_nothing_is_under_way((self.alice, self.bob))
        for customer in (self.alice, self.bob):
            self.stage.claim_balance(customer)

    def _claim_charged_once(self, customer: Customer, charge: Request) -> None:
        customer.spent += charge.body["amount"]
        self._claim_charged(customer, charge, times=1, text="one charge, one transfer")

    def _claim_charged(self, customer: Customer, charge: Request, *, times: int, text: str) -> None:
        made = Charge.objects.filter(reference=charge.body["reference"])
        found = made.count(), Transfer.objects.filter(charge__in=made).count()
        self.claim(text, found == (times, times), "{} charges, {} transfers".format(*found))
        self.stage.claim_balance(customer)
