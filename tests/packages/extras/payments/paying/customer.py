"""A customer who presses everything."""

from uuid import uuid4

from .back_office import Reopened
from .visit import CannotTryAgain, LeftOpen, MovedTwice, PaidUnseenAmount, Visit, log_in

DAYS_AWAY = 8
"""Longer than any recipe lets a payment wait for its customer."""


class Customer(Visit):
    pays_in_two_tabs = True
    """False where each new key is meant to be a new payment."""

    def __init__(self, shop, seed):
        super().__init__(shop, seed, log_in("customer"))
        self.opens_with_an_old_tab = seed % 5 == 3
        self.shown = {}
        """For each key, the order as the tab of that form shows it."""

    def list_actions(self):
        return {
            self.go_back: 1,
            self.change_the_card: 1,
            self.change_the_cart: 2,
            self.click_twice: 1,
            self.pay_in_two_tabs: 1 if self.pays_in_two_tabs else 0,
            self.kill_a_worker: 2,
            self.confirm_in_a_tab: 5,
            self.bank.approve_in_the_app: 1,
            self.let_a_stranger_pay: 1,
        }

    def play(self):
        if self.opens_with_an_old_tab:  # Later, the cart can seldom be changed.
            self.change_the_cart()
        super().play()

    def check_ledger(self):
        amounts = self.list_amounts()
        if len(amounts) > 1:
            raise MovedTwice(amounts)
        if self.transfers and self.shop.read_status(self.order) != "paid":
            raise Reopened(self.shop.read_status(self.order))

    def check_the_end(self):
        """Once all is quiet, the order agrees with the bank. If it was not paid, it can be paid now, and only once."""
        self.calm_down()
        self.compare_with_the_bank()
        if self.random.random() < 0.5:
            self.leave_for_good()
        if not self.list_amounts():
            self.pay_at_last()
        self.confirm_everywhere()
        self.calm_down()
        if not self.list_amounts():
            raise CannotTryAgain
        self.compare_with_the_bank()
        if self.transfers:
            self.pay_at_last()
            self.calm_down()
        else:
            self.shop.check_books(self.order)
        if self.back_office.copies:
            self.pay_after_a_stale_save()

    def pay_after_a_stale_save(self):
        self.back_office.save_stale_rows()
        self.pay_at_last()
        self.calm_down()
        self.compare_with_the_bank()

    def compare_with_the_bank(self):
        status = self.shop.read_status(self.order)
        if status == "paying" and not self.bank.list_open():
            raise LeftOpen(self.bank.list_amounts())
        amounts, price = self.list_amounts(), self.shop.read_price(self.order)
        if self.back_office.copies and status == "paid" and amounts != [price]:
            price = self.shop.read_paid_amount(self.order)  # A stale save has brought an old cart back.
        assert amounts == ([price] if status == "paid" else [])

    def leave_for_good(self):
        """Nothing is left that could be paid, so staff can book a transfer."""
        print("leave_for_good")
        self.wait_for_days(DAYS_AWAY)
        self.calm_down()
        if self.shop.read_status(self.order) == "paying":
            raise LeftOpen(self.bank.list_open())
        if self.shop.takes_transfers and not self.list_amounts() and self.random.random() < 0.5:
            self.book_transfer()
            if not self.transfers:
                raise CannotTryAgain("The transfer was refused.")
        self.compare_with_the_bank()

    def open_a_tab(self):
        """Return the key of its form."""
        key = str(uuid4())
        self.shown[key] = self.shop.show(self.order)
        return key

    def send(self, key, content):
        return self.shop.press(self.browser, self.shown[key], key, content)

    def pay_at_last(self):
        self.sent.append((self.open_a_tab(), self.bank.make_token("good")))
        self.bank.confirm(self.press(*self.sent[-1]), "good")

    def ask_again(self):
        self.pay_at_last()

    def begin_a_debit(self):
        if "slow" in self.shop.cards:
            self.sent.append((self.open_a_tab(), self.bank.make_token("slow")))
            self.bank.confirm(self.press(*self.sent[-1]), "slow")

    def fill_in_form(self):
        self.sent.append((self.open_a_tab(), self.choose_token()))
        return self.sent[-1]

    def choose_token(self):
        return self.bank.make_token(self.random.choice(self.shop.cards))

    def reload(self):
        self.press(*self.fill_in_form())

    def open_with_a_race(self):
        form = self.fill_in_form()
        if self.pays_in_two_tabs:
            self.pay_in_two_tabs()
        else:
            self.press_twice(form)

    def go_back(self):
        self.press(*self.random.choice(self.sent))

    def change_the_card(self):
        key, _ = self.sent[-1]
        self.press(key, self.choose_token())

    def change_the_cart(self):
        """A tab that was open before the change pays nothing."""
        key = self.open_a_tab()
        self.shop.change_the_cart(self)
        if self.shop.read_price(self.order) == self.shown[key].amount:
            return
        payments_before = len(self.bank.list_amounts() + self.bank.list_open())
        self.sent.append((key, self.choose_token()))
        self.retry()
        if len(self.bank.list_amounts() + self.bank.list_open()) > payments_before:
            raise PaidUnseenAmount(self.shown[key].amount)

    def click_twice(self):
        self.press_twice(self.fill_in_form())

    def pay_in_two_tabs(self):
        """Each tab makes its own token, which a recipe may use as a part of its key."""
        card = self.random.choice(self.shop.cards)
        self.race(lambda: self.send(self.open_a_tab(), self.bank.make_token(card)))

    def kill_a_worker(self):
        form = self.fill_in_form() if self.random.random() < 0.7 else self.sent[-1]
        self.kill(lambda: self.send(*form))

    def confirm_in_a_tab(self):
        tab = self.random.choice([self.tabs[-1], self.random.choice(self.tabs)])
        self.bank.confirm(tab, self.random.choice(["good", "declined", "declined", "slow", "3ds", "app"]))

    def confirm_everywhere(self):
        self.bank.approve_in_the_app()
        for response in self.tabs:
            self.bank.confirm(response, "good")
        self.check_ledger()

    def let_a_stranger_pay(self):
        if self.shop.has_orders:
            shown = self.shop.show(self.order)
            response = self.shop.press(log_in("stranger"), shown, str(uuid4()), self.bank.make_token("good"))
            assert response.status_code == self.shop.status_for_strangers
