"""Staff search the example's lists for a customer, and book a bank transfer. A customer goes back to the pay form."""

import pytest
from django.conf import settings
from django.contrib.auth.models import User
from django.test import Client

from example_project.bookshop import models as bookshop
from example_project.payments import cards, orders, services
from example_project.payments.factories import AccountFactory
from example_project.payments.models import CardPayment, Charge, Order, Payment, Subscription
from example_project.storefront import models as storefront
from tests.support.timing.waiting import eventually

LISTS = ["order", "payment", "cardpayment", "charge", "subscription"]
OF_STRIPE = ["storefront/order", "storefront/payment", "bookshop/order", "bookshop/payment"]


@pytest.fixture(scope="module")
def opened(open_site):
    return open_site("tests.support.sites.admin_settings")


@pytest.fixture
def staff(committed_on_server):
    return User.objects.create(username="staff", is_staff=True, is_superuser=True)


@pytest.fixture
def browser(staff, opened):
    client = Client()
    client.force_login(staff)
    opened.resize(1280, 900)
    opened.log_in(client.cookies[settings.SESSION_COOKIE_NAME].value)
    return opened


def add_customer(username, first_name="", last_name="", reference="annual plan", **fields):
    """Give a new customer one row in each list."""
    owner = User.objects.create(username=username, first_name=first_name, last_name=last_name, **fields)
    Payment.objects.create(order=Order.objects.create(owner=owner, amount=20_00), amount=20_00, status="paid")
    row = {"account": AccountFactory(owner=owner), "amount": 1250_00, "currency": "EUR", "reference": reference}
    CardPayment.objects.create(**row, processor_charge=f"ch_{owner.pk:032}")
    Charge.objects.create(**row, status="authorised")
    Subscription.objects.create(account=row["account"], amount=10_00, card="good")
    book = bookshop.Order.objects.create(owner=owner, product="book", amount=2000)
    bookshop.Payment.objects.create(order=book, product="book", amount=2000, paid_by=reference)
    order = storefront.Order.objects.create(owner=owner, items=[], amount=2000)
    storefront.Payment.objects.create(order=order, amount=2000, intent=reference)
    return owner


def search(browser, typed):
    """Return the customer of each row that is found."""
    field = browser.one("#searchbar")
    field.clear()
    field.send_keys(typed)
    browser.follow()
    cells = browser.all(".field-name_owner, .field-link_to_customer")
    return sorted(cell.text for cell in cells)


@pytest.mark.parametrize("rows", [*(f"payments/{rows}" for rows in LISTS), *OF_STRIPE])
def test_a_search_matches_whole_words_and_shows_the_name(browser, subtests, rows):
    add_customer("c1", "Ann", "Lee")
    add_customer("joanna", "Joanna", "Leeds")
    add_customer("c3", "Mary-Ann", "Renée")
    ann, mary = "Ann Lee (c1)", "Mary-Ann Renée (c3)"
    found = {"Ann Lee": [ann], '"lee, ann"': [ann], "ann": [ann, mary], "renée": [mary], "Ren": [], "A.n (": []}
    browser.open(f"/admin/{rows}/")
    for typed, names in found.items():
        with subtests.test(typed):
            assert search(browser, typed) == names


@pytest.mark.parametrize("rows", [*(f"payments/{rows}" for rows in [*LISTS, "account"]), *OF_STRIPE])
def test_a_text_that_names_a_customer_exactly_lists_no_row_of_another(browser, subtests, rows):
    add_customer("ann", "Ann", "Lee", pk=170_017, email="ann@example.com")
    add_customer("mary", "Mary Ann", "Lee", reference="order-170017 ann@example.com", email="mary.ann@example.com")
    add_customer("namesake", "Ann", "Lee")
    User.objects.create(username="lee")
    found = {"170017": ["ann"], "ann": ["ann"], "Ann@example.com": ["ann"], '"ann  lee" ': ["ann", "namesake"]}
    found |= {"lee": [], "": ["ann", "mary", "namesake"]}
    browser.open(f"/admin/{rows}/")
    for typed, usernames in found.items():
        with subtests.test(typed):
            names = [name for name in search(browser, typed) if name != "-"]  # The shop's own accounts have no owner.
            assert sorted(name.rpartition("(")[2].rstrip(")") for name in names) == usernames


def test_the_storefront_finds_an_order_whose_number_is_a_customers_id_too(browser):
    order = storefront.Order.objects.create(pk=170_017, owner=add_customer("bob"), items=[], amount=2000)
    storefront.Payment.objects.create(order=order, amount=2000)
    add_customer("ann", pk=170_017)
    browser.open("/admin/storefront/payment/")
    assert [search(browser, "170017"), search(browser, "Order 170017")] == [["ann"], ["bob"]]


def test_a_card_payment_is_found_by_its_ids_and_its_reference_and_its_page_has_them(browser):
    add_customer("ann", reference="order-17")
    add_customer("bob", reference="order-170")
    payment = CardPayment.objects.get(reference="order-17")
    browser.open("/admin/payments/cardpayment/")
    ids = [str(payment.pk), payment.processor_charge, "order-17"]
    assert [search(browser, typed) for typed in ids] == [["ann"]] * 3
    browser.follow(browser.one("#result_list tbody a"))
    assert browser.one(".field-name_owner .readonly").text == "ann"
    assert [each for each in ids if each not in browser.one("#content").text] == []


def test_a_search_from_the_orders_of_one_customer_finds_another(browser):
    add_customer("ann")
    add_customer("bob")
    browser.open("/admin/payments/order/")
    browser.follow(browser.link("ann"))
    assert len(browser.all("#result_list tbody tr")) == 1
    assert search(browser, "bob") == ["bob"]


@pytest.mark.parametrize("rows", [*LISTS, "account", "transfer"])
def test_a_list_with_long_names_fits_a_laptop_and_a_telephone(browser, tmp_path, rows):
    add_customer("customer-0b0e9c5c8a54", "Joanna", "Leeds", reference="order-0b0e9c5c-8a54-4d0f-9d3e-6f1f4c7a2b11")
    account = AccountFactory(owner=add_customer("ann", "Ann", "Lee", reference="x" * 100), name="y" * 100)
    services.charge(account, 10_00)
    cards.reserve(account.pk, 1250_00)
    orders.book_transfer(Order.objects.create(owner=account.owner, amount=20_00).pk, 20_00)
    Subscription.objects.create(account=account, amount=10_00, card="good")
    browser.open(f"/admin/payments/{rows}/")
    browser.look(tmp_path, rows)
    for width in (390, 1280 - 15):  # The browser of the tests hides its scrollbar.
        browser.resize(width, 900)
        assert browser.list_hidden("#result_list :is(th, td)") == []
        assert browser.one("#result_list").rect["width"] <= browser.one("#changelist .results").rect["width"]


def fill_in_transfer(browser, order, euros):
    browser.open(f"/admin/payments/payment/add/?order={order.pk}")
    browser.one("#payment_form [name$=amount]").send_keys(euros)


def test_the_ledger_names_a_bank_transfer_and_a_card_payment_as_what_they_are(browser, staff, tmp_path):
    by_card, by_bank = (Order.objects.create(owner=staff, amount=20_00) for _ in range(2))
    orders.begin(by_card.pk, "attempt")
    orders.book(by_card.pk, "attempt", "ch_1", 20_00)
    fill_in_transfer(browser, by_bank, "20")
    browser.follow()
    orders.book(by_bank.pk, "late attempt", "ch_2", 20_00)
    browser.open("/admin/payments/transfer/")
    assert [cell.text for cell in browser.all("#result_list .field-kind")] == ["Card", "Bank transfer", "Card"]
    browser.follow(browser.one("#result_list tbody tr:nth-child(2) a"))
    browser.look(tmp_path, "transfer")
    assert str(by_bank) in browser.one("#content").text


def test_a_double_click_on_add_payment_books_once_and_does_not_ask_to_return_the_transfer(browser, staff, tmp_path):
    fill_in_transfer(browser, Order.objects.create(owner=staff, amount=20_00), "20.00")
    browser.look(tmp_path, "add")
    # The first click, whose response and message the browser drops.
    body = "new URLSearchParams(new FormData(payment_form, payment_form._save))"
    browser.ask(f"fetch('', {{method: 'POST', body: {body}, redirect: 'manual'}})")
    eventually(Payment.objects.exists, "the first click is booked")
    browser.follow(browser.one("[name=_save]"))
    browser.look(tmp_path, "twice")
    assert "sent more than once" in browser.one(".messagelist").text
    assert "is booked" in browser.one(".messagelist .success").text
    assert "return" not in browser.one("body").text.lower()
    assert list(Payment.objects.values_list("amount", "status")) == [(20_00, "paid")]


def test_add_payment_asks_in_euros(browser, staff):
    order = Order.objects.create(owner=staff, amount=20_00)
    fill_in_transfer(browser, order, "2000")
    browser.follow()
    assert "20.00 EUR" in browser.one(".errorlist").text
    assert "cents" not in browser.one("#content").text
    fill_in_transfer(browser, order, "2,000")
    browser.follow()
    assert "thousands" in browser.one(".errorlist").text
    fill_in_transfer(browser, order, "20,00 €")
    browser.follow()
    assert Payment.objects.get().amount == 20_00


def test_the_back_button_does_not_offer_to_pay_an_order_that_is_paid(browser, staff):
    order = Order.objects.create(owner=staff, amount=20_00)
    browser.open(f"/orders/{order.pk}/pay/")
    browser.open(f"/orders/{order.pk}/")
    orders.book_transfer(order.pk, 20_00)
    browser.driver.back()
    assert ("is paid" in browser.one("body").text, browser.all("button")) == (True, [])
