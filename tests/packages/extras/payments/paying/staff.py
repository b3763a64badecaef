"""Staff who refund a paid order, and who send their forms again and again."""

from contextlib import closing
from multiprocessing import get_context
from uuid import uuid4

from .banks import REFUNDED_BY_HAND
from .visit import CannotTryAgain, LeftOpen, MovedTwice, Visit, log_in

MADE = ("pending", "succeeded")


class SentAnotherAmount(AssertionError):
    """The bank has refunded an amount that nobody has typed."""


def list_made(refunds):
    return [amount for amount, status in refunds if status in MADE]


class Staff(Visit):
    def __init__(self, shop, seed):
        super().__init__(shop, seed, log_in("staff", is_staff=True, is_superuser=True))
        self.meant = shop.amount
        """The total that shall have been refunded."""

    def list_actions(self):
        return {
            self.click_twice: 1,
            self.kill_a_worker: 2,
            self.mean_another_refund: 2,
            self.bank.refund_in_the_dashboard: 1,
            self.bank.return_a_refund: 0.5,
            self.go_back: 1,
            self.send_an_old_form_with_a_new_key: 2,
            self.refund_in_two_tabs: 1,
        }

    def check_ledger(self):
        """A refund in the bank's dashboard may come on top, since the shop may not have heard of it."""
        made = list_made(self.bank.list_refunds())
        if sum(made) > self.meant + (REFUNDED_BY_HAND if REFUNDED_BY_HAND in made else 0):
            raise MovedTwice(self.bank.list_refunds())

    def check_the_end(self):
        """Once all is quiet, the page agrees with the bank, and what is missing can be refunded."""
        self.calm_down()
        self.compare_with_the_bank()
        self.reload()
        self.bank.settle(succeeds=True)
        self.calm_down()
        if sum(list_made(self.bank.list_refunds())) < self.meant:
            raise CannotTryAgain(self.bank.list_refunds())
        self.compare_with_the_bank()
        self.shop.check_books(self.order)

    def compare_with_the_bank(self):
        """A refund that the bank has refused is only in the shop's books, so failed ones are left out."""
        shown = sorted(each for each in self.read_page() if each[1] != "failed")
        if shown != sorted(each for each in self.bank.list_refunds() if each[1] != "failed"):
            raise LeftOpen(shown, self.bank.list_refunds())

    def read_page(self):
        return self.shop.read_page(self.browser, self.order)

    def fill_in_form(self):
        self.sent.append((str(uuid4()), self.meant))
        return self.sent[-1]

    def reload(self):
        self.press(*self.fill_in_form())

    def open_with_a_race(self):
        self.refund_in_two_tabs()

    def mean_another_refund(self):
        if self.meant <= sum(list_made(self.read_page())) < self.shop.most_refunds * self.shop.amount:
            self.meant += self.shop.amount
            self.reload()

    def go_back(self):
        self.press(*self.random.choice(self.sent))

    def send_an_old_form_with_a_new_key(self):
        _, total = self.random.choice(self.sent)
        self.press(str(uuid4()), total)

    def click_twice(self):
        self.press_twice(self.fill_in_form())

    def refund_in_two_tabs(self):
        _, total = self.fill_in_form()
        self.press_in_two_tabs(total)

    def kill_a_worker(self):
        form = self.fill_in_form()
        self.kill(lambda: self.send(*form))


class Colleagues(Staff):
    """Two members of staff, each with a session, who type the amount that their page shows to be missing."""

    PART = 130
    """What one of them types while the other asks for all that is missing."""

    def __init__(self, shop, seed):
        super().__init__(shop, seed)
        self.members = [self.browser, log_in("colleague", is_staff=True, is_superuser=True)]
        self.opens_with_an_old_tab = seed % 3 == 2

    def list_actions(self):
        return super().list_actions() | {self.leave_a_tab_open: 1, self.be_overtaken: 1, self.refund_in_two_tabs: 2}

    def play(self):
        if self.opens_with_an_old_tab:  # Later, there is seldom both something missing and no unfinished refund.
            self.be_overtaken()
        super().play()

    def check_ledger(self):
        super().check_ledger()
        typed = {amount for _, (_, _, amount) in self.sent}
        if not {amount for amount, _ in self.bank.list_refunds()} <= typed | {REFUNDED_BY_HAND}:
            raise SentAnotherAmount(self.bank.list_refunds(), typed)

    def fill_in_form(self, member=None, most=None):
        """If the page has no form, or nothing is missing, return the form of the latest tab."""
        member = member or self.random.choice(self.members)
        shown = self.shop.open_form(member, self.order)
        if shown is not None and shown < self.meant:
            self.sent.append((str(uuid4()), (member, shown, min(self.meant - shown, most or self.meant))))
        return self.sent[-1]

    def send(self, key, content):
        member, shown, amount = content
        return self.shop.press(member, self.order, key, (shown, amount))

    def leave_a_tab_open(self):
        self.fill_in_form()

    def be_overtaken(self):
        """While one has typed all that is missing, the other refunds a part of it."""
        first, second = self.members
        form = self.fill_in_form(first)
        self.press(*self.fill_in_form(second, self.PART))
        self.press(*form)

    def refund_in_two_tabs(self):
        """Both press at once, for the same amount or for different ones."""
        first, second = self.members
        with closing(get_context("fork").SimpleQueue()) as places:
            forms = [self.fill_in_form(first), self.fill_in_form(second, self.random.choice([None, self.PART]))]
            places.put(0)
            places.put(1)
            self.race(lambda: self.send(*forms[places.get()]))
