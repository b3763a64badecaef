"""A customer who presses everything."""

from uuid import uuid4

from .visit import CannotTryAgain, LeftOpen, MovedTwice, Visit, log_in

DAYS_AWAY = 8
"""Longer than any recipe lets a payment wait for its customer."""


class Customer(Visit):
    pays_in_two_tabs = True
    """False where each new key is meant to be a new payment."""

    def __init__(self, shop, seed):
        super().__init__(shop, seed, log_in("customer"))

    def list_actions(self):
        return {
            self.go_back: 1,
            self.change_the_card: 1,
            self.click_twice: 1,
            self.pay_in_two_tabs: 1 if self.pays_in_two_tabs else 0,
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
        if self.back_office.marked:
            self.check_the_end_after_a_mark()
            return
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
        if self.back_office.copies:
            self.pay_after_a_stale_save()

    def pay_after_a_stale_save(self):
        self.back_office.save_stale_rows()
        self.pay_at_last()
        self.calm_down()
        self.compare_with_the_bank()

    def check_the_end_after_a_mark(self):
        """The order stays paid, and staff hear of each charge that an earlier attempt or an old tab has made."""
        self.reload()
        self.confirm_everywhere()
        self.bank.settle(succeeds=True)
        self.calm_down()
        self.back_office.check_the_mark()
        if self.bank.list_amounts():
            self.back_office.check_that_staff_were_told()

    def compare_with_the_bank(self):
        status = self.shop.read_status(self.order)
        if status == "paying" and not self.bank.list_open():
            raise LeftOpen(self.bank.list_amounts())
        amounts, price = self.bank.list_amounts(), self.shop.read_price(self.order)
        if self.back_office.copies and amounts and amounts != [price]:
            # A stale save has written an old cart over the one that was paid. Only a person can mend that.
            self.back_office.check_that_staff_were_told()
        else:
            assert amounts == ([price] if status == "paid" else [])

    def leave_for_good(self):
        print("leave_for_good")
        self.wait_for_days(DAYS_AWAY)
        self.calm_down()
        if self.shop.read_status(self.order) == "paying":
            raise LeftOpen(self.bank.list_open())
        self.compare_with_the_bank()

    def pay_at_last(self):
        self.sent.append((str(uuid4()), self.bank.make_token("good")))
        self.bank.confirm(self.press(*self.sent[-1]), "good")

    def fill_in_form(self):
        self.sent.append((str(uuid4()), self.choose_token()))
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

    def click_twice(self):
        self.press_twice(self.fill_in_form())

    def pay_in_two_tabs(self):
        """Each tab makes its own token, which a recipe may use as a part of its key."""
        card = self.random.choice(self.shop.cards)
        self.race(lambda: self.shop.press(self.browser, self.order, str(uuid4()), self.bank.make_token(card)))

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
