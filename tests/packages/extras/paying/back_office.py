"""What a shop's staff and its other code do to its rows during a visit, and the errors that staff hear of."""

import logging
from multiprocessing import get_context
from random import Random


class Reopened(AssertionError):
    """Staff have marked something as paid, and the shop has changed its status again."""


class NobodyTold(AssertionError):
    """Money has moved for something that the back office has changed, and the shop has logged no error."""


class ErrorLog(logging.Handler):
    """Counts the errors that a recipe logs, also in forked workers. A traceback only says that the bank is down."""

    def __init__(self):
        super().__init__(logging.ERROR)
        self.count = get_context("fork").RawValue("i", 0)

    def __enter__(self):
        logging.getLogger().addHandler(self)
        return self

    def __exit__(self, *exc_info):
        logging.getLogger().removeHandler(self)

    def emit(self, record):
        if record.name.startswith(("shop.", "example_project.")) and not record.exc_info:
            self.count.value += 1


class BackOffice:
    """In one visit it saves old copies of rows, or marks something as paid, or does nothing.

    It never does both, because no recipe can keep staff from saving over their own mark.
    """

    def __init__(self, visit, seed):
        self.visit, self.shop = visit, visit.shop
        self.random = Random(f"back office {seed}")
        self.errors = ErrorLog()
        self.copies = []
        self.marked = None
        """The row that was marked as paid."""

    def add_actions(self, actions):
        """Insert its own actions among the visitor's, whose first two break the bank and open the visit."""
        job = self.random.choice(["save", "save", "mark", "mark", "nothing"])
        if job == "save" and not self.shop.warning_of_stale_saves:
            read_at = self.random.choice([0, 2, self.choose_place(actions, 2)])
            actions.insert(read_at, self.read_rows)
            actions.insert(self.choose_place(actions, max(read_at + 1, 3)), self.save_stale_rows)
        elif job == "mark":
            # Right after the opening, an attempt is most likely to be unfinished.
            actions.insert(self.random.choice([2, self.choose_place(actions, 2)]), self.mark_as_paid)

    def choose_place(self, actions, first):
        return self.random.randint(first, len(actions))

    def read_rows(self):
        self.copies = self.shop.list_rows(self.visit.order)

    def save_stale_rows(self):
        for row in self.copies:
            self.shop.save_row(row)

    def mark_as_paid(self):
        """The money has come another way, such as in cash."""
        unpaid = self.shop.select_payables(self.visit.order).exclude(status="paid")
        self.marked = self.random.choice(list(unpaid) or [None])
        if self.marked:
            unpaid.filter(pk=self.marked.pk).update(status="paid")

    def check_the_mark(self):
        if self.marked:
            self.marked.refresh_from_db()
            if self.marked.status != "paid":
                raise Reopened(self.marked.status)

    def check_that_staff_were_told(self):
        if not self.errors.count.value:
            raise NobodyTold(self.marked or self.copies)
