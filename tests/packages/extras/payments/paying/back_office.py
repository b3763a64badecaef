"""What a shop's staff and its other code do to its rows during a visit."""

from contextlib import suppress
from random import Random

from django.core import serializers
from django.db import IntegrityError, transaction


class Reopened(AssertionError):
    """Staff have booked a transfer, and the shop asks for the money again."""


class BookedTwice(AssertionError):
    """An order was shipped again, or the books have got another entry, although no money has moved."""


class BackOffice:
    """In one visit it may save old copies of rows, and may book a transfer."""

    def __init__(self, visit, seed):
        self.visit, self.shop, self.seed = visit, visit.shop, seed
        self.random = Random(f"back office {seed}")
        self.copies = []
        self.versions = {}
        """A copy of each row of the recipe in each state that it had during the visit."""

    def add_actions(self, actions):
        """Insert its own actions among the visitor's, whose first two break the bank and open the visit.

        Chance seldom finds the two worst moments, so each has its own seeds.
        """
        if self.seed % 5 == 0:
            actions.insert(0, self.read_rows)  # They are saved at the end, once the order is paid.
        elif self.random.random() < 0.6:
            read_at = self.random.choice([0, 2, self.choose_place(actions, 2)])
            actions.insert(read_at, self.read_rows)
            actions.insert(self.choose_place(actions, max(read_at + 1, 3)), self.save_stale_rows)

        if not self.shop.takes_transfers:
            return
        if self.seed % 6 == 2:
            actions[:0] = [self.visit.begin_a_debit, self.visit.book_transfer]
        elif self.random.random() < 0.3:
            # Right after the opening, an attempt is most likely to be unfinished.
            actions.insert(self.random.choice([2, self.choose_place(actions, 2)]), self.visit.book_transfer)

    def choose_place(self, actions, first):
        return self.random.randint(first, len(actions))

    def read_rows(self):
        self.copies = self.shop.list_rows(self.visit.order)

    def save_stale_rows(self):
        for row in self.copies:
            self.shop.save_row(row)

    def read_every_row(self):
        rows = [row for model in self.shop.list_models() for row in model._base_manager.order_by("pk")]
        return {serializers.serialize("json", [row]): row for row in rows}

    def keep_copies(self):
        self.versions |= self.read_every_row()

    def save_old_copies_of_every_model(self):
        """Once the visit has ended, no old copy lets money move, or anything be shipped or booked again.

        The order may be "paying" afterwards: an old copy can erase the processor's id, which a person must restore.
        """
        now = self.read_every_row()
        effects = self.shop.count_effects()
        for version, row in self.versions.items():
            if version in now:
                continue
            print("saves", version)
            with suppress(IntegrityError), transaction.atomic():  # A newer row may have taken its place.
                self.shop.save_row(row)
            self.visit.calm_down()
            self.visit.ask_again()
            self.visit.calm_down()
            if self.shop.count_effects() != effects:
                raise BookedTwice(version, effects, self.shop.count_effects())
