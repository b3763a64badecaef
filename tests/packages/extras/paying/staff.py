"""Staff who refund a paid order, and who try again until the page shows each refund that they mean."""

from uuid import uuid4

from .visit import CannotTryAgain, LeftOpen, MovedTwice, Visit, log_in

MADE = ("pending", "succeeded")


class Staff(Visit):
    def __init__(self, shop, seed):
        super().__init__(shop, seed, log_in("staff", is_staff=True, is_superuser=True))
        self.meant = 1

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

    def count_made(self, refunds):
        return sum(amount == self.shop.amount and status in MADE for amount, status in refunds)

    def check_ledger(self):
        if self.count_made(self.bank.list_refunds()) > self.meant:
            raise MovedTwice(self.bank.list_refunds())

    def check_the_end(self):
        """Once all is quiet, the page agrees with the bank, and each refund that is missing can be made."""
        self.calm_down()
        self.compare_with_the_bank()
        for _ in range(self.meant):
            self.reload()
            self.bank.settle(succeeds=True)
            self.calm_down()
        if self.count_made(self.bank.list_refunds()) < self.meant:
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
        """Return a new form, or the last one if the page shows all refunds that are meant."""
        page = self.read_page()
        if self.count_made(page) < self.meant:
            self.sent.append((str(uuid4()), page))
        return self.sent[-1]

    def reload(self):
        self.press(*self.fill_in_form())

    def open_with_a_race(self):
        self.refund_in_two_tabs()

    def mean_another_refund(self):
        if self.count_made(self.read_page()) == self.meant < self.shop.most_refunds:
            self.meant += 1
            self.reload()

    def go_back(self):
        self.press(*self.random.choice(self.sent))

    def send_an_old_form_with_a_new_key(self):
        _, page = self.random.choice(self.sent)
        self.press(str(uuid4()), page)

    def click_twice(self):
        self.press_twice(self.fill_in_form())

    def refund_in_two_tabs(self):
        _, page = self.fill_in_form()
        self.press_in_two_tabs(page)

    def kill_a_worker(self):
        form = self.fill_in_form()
        self.kill(lambda: self.shop.press(self.browser, self.order, *form))
