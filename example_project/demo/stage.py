"""What all scenes share: the customers, the servers that they call, and the counts of what they paid."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from uuid import uuid4

from ..payments import ledger
from ..payments.factories import AccountFactory, TokenFactory
from ..payments.models import CardPayment, Charge
from .client import REPLAYED, Answer, Request, post
from .faultproxy import FaultProxy
from .processor import ProcessorServer
from .serving import ApiServer, FragileApi
from .story import Story

OPENING_BALANCE = 1000_00


class Customer:
    """Somebody with an account and a token."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.account = AccountFactory.create(name=f"{name}'s account", funds=OPENING_BALANCE)
        self.token = TokenFactory.create(user=self.account.owner).key
        self.spent = 0

    def charge(self, amount: int, *, key: str | None = None) -> Request:
        """A request to charge this customer, with a reference to find it by in the books."""
        body = {
            "account": str(self.account.pk),
            "amount": amount,
            "currency": "EUR",
            "reference": f"order-{uuid4()}",
        }
        return Request("/api/charges/", body, key or str(uuid4()))

    @property
    def balance(self) -> int:
        return ledger.balance(self.account)


class Stage:
    """The customers, the API that they call, and the card processor behind it.

    :param fragile: the same API, which can lose a worker at the failpoints of the scenes.
    """

    def __init__(self, story: Story, api: ApiServer, fragile: FragileApi, processor: ProcessorServer) -> None:
        self.say, self.claim = story.say, story.claim
        self.show = story.show
        self.api, self.fragile = api, fragile
        self.alice, self.bob, self.carol = Customer("Alice"), Customer("Bob"), Customer("Carol")
        self.processor = processor.control
        self.sent: list[Customer] = []

    def post(
        self, to: ApiServer | FaultProxy, customer: Customer, request: Request, keys: Sequence[bytes] | None = None
    ) -> Answer:
        answer = post(to.url, request, token=customer.token, keys=keys)
        self.sent.append(customer)
        self.say(f"{customer.name}: {request} -> {answer}")
        return answer

    def charges(self, customers: Sequence[Customer]) -> Counter[str]:
        """How often money was taken for each order: by our own ledger, and by what the card processor says."""
        accounts = [customer.account for customer in customers]
        taken = Charge.objects.filter(account__in=accounts).exclude(status=Charge.Status.DECLINED)
        times = Counter(taken.values_list("reference", flat=True))
        by_card = self.processor.charges_by_reference()
        for payment in CardPayment.objects.filter(account__in=accounts):
            times[payment.reference] += by_card[str(payment.pk)]
        return +times

    def count(self, *customers: Customer) -> Mapping[str, int]:
        """What these customers sent, and what they paid for it."""
        charges = self.charges(customers)
        return {
            "requests sent": sum(sender in customers for sender in self.sent),
            "charges made": charges.total(),
            "charged twice": sum(times > 1 for times in charges.values()),
        }

    def lose_worker(self, customer: Customer, request: Request, *, at: str) -> None:
        """Send a request whose worker kills itself."""
        self.fragile.kill_at(at)
        lost = self.post(self.fragile, customer, request)
        died = self.fragile.was_killed_at(at)
        self.claim("the worker died and the client heard nothing", lost.lost and died, lost)

    def claim_replay(self, first: Answer, again: Answer) -> None:
        self.claim("the next retry: the same status", first.status == again.status, f"{first}, then {again}")
        self.claim("the same bytes", first.body == again.body, f"{first.body!r}, then {again.body!r}")
        self.claim(f"and {REPLAYED}: true", again.replayed and not first.replayed, f"{first}, then {again}")

    def claim_balance(self, customer: Customer) -> None:
        expected = OPENING_BALANCE - customer.spent
        self.claim(f"{customer.name} has {expected / 100:.2f}", customer.balance == expected, customer.balance / 100)
