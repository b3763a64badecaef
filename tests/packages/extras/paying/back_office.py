"""What a shop's staff and its other code do to its rows during a visit."""

from random import Random


class Reopened(AssertionError):
    """Staff have booked a transfer, and the shop asks for the money again."""


class BackOffice:
    """In one visit it may save old copies of rows, and may book a transfer."""

    def __init__(self, visit, seed):
        self.visit, self.shop, self.seed = visit, visit.shop, seed
        self.random = Random(f"back office {seed}")
        self.copies = []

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
