"""A customer who presses everything."""

from uuid import uuid4

from .visit import CannotTryAgain, LeftOpen, MovedTwice, Visit, log_in

DAYS_AWAY = 8
"""Longer than any recipe lets a payment wait for its customer."""


class Customer(Visit):
    def __init__(self, shop, seed):
        super().__init__(shop, seed, log_in("customer"))

    def list_actions(self):
        return {
            self.go_back: 1,
            self.change_the_card: 1,
            self.click_twice: 1,
            self.pay_in_two_tabs: 1,
            self.kill_a_worker: 2,
            self.confirm_in_a_tab: 5,
            self.bank.approve_in_the_app: 1,
            self.let_a_stranger_pay: 1,
        }

    def check_ledger(self):
        amounts = self.bank.list_amounts()
        if len(amounts) > 1:
            raise MovedTwice(amounts)

    def check_the_end(self):
        """Once all is quiet, the order agrees with the bank. If it was not paid, it can be paid now."""
        self.calm_down()
        self.compare_with_the_bank()
        if self.random.random() < 0.5:
            self.leave_for_good()
        if not self.bank.list_amounts():
            self.pay_at_last()
        self.confirm_everywhere()
        self.calm_down()
        if not self.bank.list_amounts():
            raise CannotTryAgain
        self.compare_with_the_bank()
        self.shop.check_books(self.order)

    def compare_with_the_bank(self):
        status = self.shop.read_status(self.order)
        if status == "paying" and not self.bank.list_open():
            raise LeftOpen(self.bank.list_amounts())
        assert self.bank.list_amounts() == ([self.shop.read_price(self.order)] if status == "paid" else [])

    def leave_for_good(self):
        print("leave_for_good")
        self.wait_for_days(DAYS_AWAY)
        self.calm_down()
        if self.shop.read_status(self.order) == "paying":
            raise LeftOpen(self.bank.list_open())
        self.compare_with_the_bank()

    def pay_at_last(self):
        self.bank.confirm(self.press(str(uuid4()), self.bank.make_token("good")), "good")

    def fill_in_form(self):
        self.sent.append((str(uuid4()), self.choose_token()))
        return self.sent[-1]

    def choose_token(self):
        return self.bank.make_token(self.random.choice(self.shop.cards))

    def reload(self):
        self.press(*self.fill_in_form())

    def go_back(self):
        self.press(*self.random.choice(self.sent))

    def change_the_card(self):
        key, _ = self.sent[-1]
        self.press(key, self.choose_token())

    def click_twice(self):
        self.press_twice(self.fill_in_form())

    def pay_in_two_tabs(self):
        self.press_in_two_tabs(self.choose_token())

    def kill_a_worker(self):
        form = self.fill_in_form() if self.random.random() < 0.7 else self.sent[-1]
        self.kill(lambda: self.shop.press(self.browser, self.order, *form))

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
            response = self.shop.press(log_in("stranger"), self.order, str(uuid4()), self.bank.make_token("good"))
            assert response.status_code == self.shop.status_for_strangers
