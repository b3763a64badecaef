"""A checkout with a card processor that fails as a test wants. Its charges are rows, so they survive a killed fork."""

from datetime import timedelta

from django_idempotency import IdempotencyError
from django_idempotency.operations import Declined, DidNotHappen, Happened, NotExecuted, Unknown
from django_idempotency.testing.operations import let_time_pass


class Checkout:
    def __init__(self, workshop, *, takes_keys=True, resolver=True, void=False, **options):
        self.workshop, self.takes_keys = workshop, takes_keys
        self.behaviour = "accept"
        self.can_tell = True
        self.meanwhile = lambda: None
        self.now = 0.0
        self.sent_at = []

        def pay(op):
            op.phase("reserve", lambda: workshop.effect("reserved"))
            try:
                charge = op.call("charge", self.charge)
            except Declined as declined:
                result = declined.result
                return op.finish(lambda: workshop.effect("freed", result), status=402)
            return op.finish(lambda: workshop.effect("booked", charge))

        def take_back(op):
            op.call("cancel", lambda _: workshop.effect("cancelled"))
            return op.finish(lambda: workshop.effect("freed", op.open_call.name), status=409)

        options |= {"resolver": self.find if resolver else None, "void": take_back if void else None}
        self.operation = workshop.declare(pay, downstream_takes_keys=takes_keys, **options)
        self.derived_key = workshop.derived_key(self.operation, "charge")

    def charge(self, key):
        self.sent_at.append(self.now)
        self.meanwhile()
        if self.behaviour == "429":
            raise NotExecuted("busy")
        if self.behaviour == "lose request":
            raise TimeoutError
        if not (self.takes_keys and self.truth()):
            self.workshop.effect("declined" if self.behaviour == "decline" else "charged")
            if self.behaviour == "save 500":
                self.workshop.effect("saved 500")
        if self.behaviour == "lose answer" or "saved 500" in self.workshop.effects:
            raise TimeoutError
        if self.truth().declined:
            raise Declined("no")
        return "ch_1"

    def truth(self):
        effects = self.workshop.effects
        return Happened("ch_1") if "charged" in effects else Happened("no", True) if "declined" in effects else None

    def find(self, record):
        return (self.truth() or DidNotHappen()) if self.can_tell else Unknown()

    def send(self):
        """Return the answer, or the error that tells the client to retry."""
        try:
            return self.workshop.run(self.operation)
        except IdempotencyError as error:
            return error

    def wait(self, seconds):
        self.now += seconds
        let_time_pass(self.workshop.alias, timedelta(seconds=seconds))

    @property
    def record(self):
        return self.workshop.record(self.operation)

    def run_until_over(self, *, within, retry_every=None, sweep_every=60):
        """Return the status, or "review". Without ``retry_every``, the client obeys Retry-After."""
        deadline, retry_at, sweep_at = self.now + within, self.now, self.now + sweep_every
        while (due := min(retry_at, sweep_at)) <= deadline:
            self.wait(due - self.now)
            if due == retry_at:
                retry_after = getattr(self.send(), "retry_after", 0)
                retry_at += retry_every or retry_after
            else:
                self.workshop.sweep()
                sweep_at += sweep_every
            if (record := self.record).response or record.needs_review:
                return record.response.status if record.response else "review"
        raise AssertionError(f"No end within {within} s: {self.record}")
