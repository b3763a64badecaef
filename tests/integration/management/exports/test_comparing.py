"""``reconcile --against``: what the processor has charged, and nothing here accounts for."""

import json
import re
import tracemalloc
from contextlib import suppress
from importlib import import_module
from io import BytesIO, StringIO, TextIOWrapper

import pytest
from django.contrib.auth.models import Group
from django.core.management import CommandError, call_command

from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import derive_key
from example_project.demo.processor import Fault
from tests.support.payments.card_payments import CardPayer
from tests.support.payments.exports import make_stripe_export

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


@pytest.fixture
def unaccounted(monkeypatch):
    def unaccounted(lines, *arguments):
        out = StringIO()
        monkeypatch.setattr("sys.stdin", StringIO("\ufeff" + "\r\n".join(lines)))
        with suppress(CommandError):
            call_command("idempotency", "reconcile", "--json", "--against=-", *arguments, stdout=out)
        return json.loads(out.getvalue())["unaccounted"]

    return unaccounted


@pytest.mark.parametrize("setting", [{}, {"DERIVED_KEY_NAMESPACE": "staging"}])
def test_only_a_sealed_success_accounts_for_a_derived_key(control, unaccounted, settings, setting):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | setting
    CardPayer().pay()
    CardPayer(card="declined").pay()
    control.plan(Fault.ERROR_AFTER_EFFECT)
    CardPayer().pay()
    paid, declined, held = (each.key for each in control.requests()[-3:])
    left = unaccounted([paid, declined, held, "lost"], "--step=capture", "--step=authorise")
    assert left == {declined: "sealed with 402", held: "in flight", "lost": "unknown"}


@pytest.mark.parametrize("field", ["id", "processor_charge"])
def test_a_row_accounts_for_its_reference(control, unaccounted, field):
    payer = CardPayer()
    payer.pay()
    lost = [f"lost {number}" for number in range(1000)]
    listed = [*lost, str(getattr(payer.payment, field))]
    assert list(unaccounted(listed, f"--field=payments.CardPayment.{field}")) == lost


def test_a_key_that_both_sides_have_forgotten_pays_under_a_new_reference(control):
    payer = CardPayer()
    first = payer.pay().json()
    IdempotencyKey.objects.all().delete()
    control.forget_keys()
    assert payer.pay().json()["id"] != first["id"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--against=empty", "with --step"),
        ("--step=authorise", "Pass --against"),
        ("--column=key", "Pass --against"),
        ("--against=empty --step=authorise", "is empty"),
        ("--against=missing --step=authorise", "No such file"),
        ("--against=empty --field=reference", "names no column"),
        ("--against=empty --field=payments.Account.card_payments", "names no column"),
    ],
)
def test_wrong_arguments_are_explained(arguments, message, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "empty").touch()
    with pytest.raises(CommandError, match=message):
        call_command("idempotency", "reconcile", *arguments.split())


LOST = derive_key("shop", "lost", "authorise")
BY_KEY, BY_NAME = "--step=authorise", "--field=auth.Group.name"


@pytest.fixture
def reconcile(tmp_path):
    """Return the exit status for a file, and the printed lines or the error."""

    def reconcile(text, *arguments, encoding="utf-8"):
        export, out = tmp_path / "export.csv", StringIO()
        export.write_bytes(text.encode(encoding))
        try:
            call_command("idempotency", "reconcile", f"--against={export}", *arguments, stdout=out)
        except CommandError as error:
            return error.returncode, out.getvalue().splitlines() or str(error)
        return 0, out.getvalue().splitlines()

    return reconcile


@pytest.fixture
def paid(control):
    CardPayer().pay()
    key = control.requests()[-1].key
    Group.objects.create(name=key)
    return key


@pytest.mark.parametrize("by", [BY_KEY, BY_NAME])
def test_a_value_that_is_listed_twice_is_a_possible_double_charge(reconcile, paid, by):
    assert reconcile(paid, by) == (0, ["1 of 1 accounted for"])
    twice, finding = f"{paid}\n\n{paid.upper()}", f"  {paid}: possible double charge, listed on lines 1, 3"
    assert reconcile(twice, by) == (3, ["0 of 1 accounted for", finding])
    assert json.loads(reconcile(twice, by, "--json")[1][0])["repeated"] == {paid: [1, 3]}


@pytest.mark.parametrize(
    ("layout", "encoding"),
    [
        ("{lost}\r{upper}\r", "utf-8"),
        ("Idempotency Key\n{lost}\n{paid}", "utf-8-sig"),
        ('"{lost}"\n"{paid}"', "utf-8"),
        ("{lost},42.00\n{paid},42.00", "utf-8"),
        ('note,key\n"two\nlines, ""quoted""",{lost}\n,="{paid}"', "utf-8"),
        ("sep=;\r\nBetrag;Schlüssel\r\n4,20 €;{lost}\r\n;\r\n4,20 €;{upper}\r\n", "cp1252"),
        ("Betrag;Schlüssel\n4,20;{lost}\n4,20;{paid}", "cp850"),
        ("ï»¿{lost},Müller\n{paid},Meier", "cp1252"),
        ("Payments\n\nkey\tamount\n{lost}\t1\nkey\tamount\n{paid}\t1\nTotal\t2", "utf-16"),
    ],
)
def test_an_export_gives_the_same_findings_as_a_clean_list(reconcile, paid, layout, encoding):
    for by in (BY_KEY, BY_NAME):
        status, lines = reconcile(layout.format(lost=LOST, paid=paid, upper=paid.upper()), by, encoding=encoding)
        assert (status, lines[:2]) == (3, ["1 of 2 accounted for", f"  {LOST}: unknown"])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r", "\r\r\n"])
def test_a_reference_outside_ascii_is_found_in_each_encoding(reconcile, encoding, end):
    """By its letters alone, the first one looks more likely in another encoding."""
    Group.objects.create(name="Åsa™")
    finding = "  Straße: unknown; possible double charge, listed on lines 2, 3"
    text = end.join(["Åsa™", "Straße", "Straße"])
    assert reconcile(text, BY_NAME, encoding=encoding) == (3, ["1 of 2 accounted for", finding])


def test_standard_input_is_decoded_like_a_file(paid, monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", TextIOWrapper(BytesIO(paid.encode("utf-16")), encoding="utf-8"))
    call_command("idempotency", "reconcile", "--against=-", BY_KEY)
    assert capsys.readouterr().out == "1 of 1 accounted for\n"


@pytest.mark.parametrize("name", ["Smith, May", "a;b", '"quoted"', '"open', "key", LOST.upper()])
def test_a_plain_list_keeps_its_references_as_they_are_written(reconcile, name):
    Group.objects.bulk_create([Group(name=name), Group(name="Smith")])
    assert reconcile(f"{name}\nSmith, June", BY_NAME) == (3, ["1 of 2 accounted for", "  Smith, June: unknown"])


@pytest.mark.parametrize("rest", ["", ",paid", ",42.00"])
def test_a_lost_reference_on_the_first_line_is_not_taken_for_a_header(reconcile, rest):
    Group.objects.create(name="ref_abc")
    assert reconcile(f"ref_ABC{rest}\nref_abc{rest}", BY_NAME) == (3, ["1 of 2 accounted for", "  ref_ABC: unknown"])


def test_a_row_without_a_key_is_listed_by_its_line(reconcile, paid):
    assert reconcile(f"id,key\nch_1,\nch_2,{paid}", BY_KEY) == (
        3,
        ["1 of 2 accounted for", "  line 2: no key or reference", "Read column 2. Skipped as header or total: line 1."],
    )


@pytest.mark.parametrize("column", ["2", "idempotency_key"])
def test_a_column_is_chosen_by_its_number_or_heading(reconcile, paid, column):
    assert reconcile(f"Reference,Idempotency Key\n{LOST},{paid}", BY_KEY, f"--column={column}")[0] == 0


@pytest.mark.parametrize(
    ("text", "arguments", "message"),
    [
        (f"a,b,c\n{LOST},1,{LOST}", [], r"in several columns. Pass --column .* 1 \(a\), 3 \(c\)"),
        ("id,amount\nch_1,5", [], "no derived key or known reference"),
        ("order,amount\n7,42", [BY_NAME], "could also be amounts"),
        ("id;amount\nch_1;5", ["--column=key"], r"no column 'key'.* 2 \(amount\)"),
        ("id,amount\nch_1,5", ["--column=0"], "no column '0'"),
        ("key,key\na,b", ["--column=key"], "several columns named 'key'"),
        ("key,amount", [], "the export is empty"),
        ("key\n", [], "empty below its header"),
        (f'key,note\n{LOST},"open\n{LOST},x', [], "from line 2 on"),
        ("PK\3\4\0\0", [], "save the table as CSV"),
    ],
)
def test_an_ambiguous_or_broken_export_is_refused_with_its_cause(reconcile, text, arguments, message):
    Group.objects.create(name="42")
    status, error = reconcile(text, BY_KEY, *arguments)
    assert status == 1
    assert re.search(message, error)


def export(*payments):
    return "".join(make_stripe_export(payments))


def test_stripes_column_is_found_with_few_keys_and_the_other_rows_are_summed_up(reconcile, paid):
    others = [("", "Paid")] * 501
    status, lines = reconcile(export(*others, (paid, "Paid"), *others, ("", "Failed")), BY_KEY)
    assert status == 3
    assert lines == [
        "1 of 1003 accounted for",
        "  1,002 lines between 2 and 1004: no key or reference",
        "Not counted as charges: 1 failed row.",
        "Read column 25. Skipped as header or total: line 1.",
    ]


def test_stripes_column_is_preferred_to_another_with_keys(reconcile, paid):
    assert reconcile(f"Description,idempotency_key (metadata)\n{LOST},{paid}", BY_KEY)[0] == 0


@pytest.mark.parametrize("key", [LOST, ""])
def test_references_are_found_beside_stripes_column(reconcile, key):
    Group.objects.create(name="ch_1")
    assert reconcile(f"id,idempotency_key (metadata)\nch_1,{key}", BY_NAME)[0] == 0


DEFAULT_EXPORT = """id,Created date (UTC),Amount,Amount Refunded,Currency,Captured,Status
ch_1,2026-03-02 09:15:00,12.00,0.00,eur,true,Paid
,2026-03-02 09:20:00,12.00,,eur,,canceled
,2026-03-02 09:25:00,12.00,,eur,,requires_payment_method
"""


def test_unpaid_intents_in_stripes_default_export_are_no_findings(reconcile):
    Group.objects.create(name="ch_1")
    status, lines = reconcile(DEFAULT_EXPORT, BY_NAME)
    assert (status, lines[:2]) == (0, ["1 of 1 accounted for", "Not counted as charges: 2 failed rows."])
    assert "balance report" not in str(lines)


def test_an_unbooked_charge_in_stripes_default_export_is_a_finding(unaccounted):
    Group.objects.create(name="ch_1")
    lost = "ch_2,2026-03-02 09:30:00,12.00,0.00,eur,true,Paid"
    assert unaccounted([DEFAULT_EXPORT + lost], BY_NAME) == {"ch_2": "unknown"}


@pytest.mark.parametrize(
    "text",
    [
        "id,Type,Source,Amount,Available On (UTC)\ntxn_1,charge,ch_1,12.00,2026-03-09 00:00",
        "balance_transaction_id,gross,reporting_category,source_id\ntxn_1,12.00,charge,ch_1",
    ],
    ids=["history", "itemized"],
)
@pytest.mark.parametrize(("booked", "expected"), [("ch_1", 0), ("ch_2", 1)])
def test_a_balance_report_is_named_as_such_and_still_compared(reconcile, text, booked, expected):
    Group.objects.create(name=booked)
    status, printed = reconcile(text, BY_NAME)
    assert status == expected
    assert "This is a balance report of Stripe" in str(printed)


@pytest.mark.parametrize("by", [BY_KEY, BY_NAME])
@pytest.mark.parametrize("statuses", ["Failed Paid", "Paid failed", "canceled requires_payment_method Paid"])
def test_failed_rows_beside_a_paid_one_are_no_double_charge(reconcile, paid, statuses, by):
    assert reconcile(export(*[(paid, status) for status in statuses.split()]), by)[0] == 0


@pytest.mark.parametrize("status", ["Paid", "Refunded", "Pending", "Refund failed", "Fehlgeschlagen", ""])
def test_an_unknown_status_cannot_hide_a_double_charge(unaccounted, paid, status):
    text = export((paid, "Failed"), (paid, status), (paid, "Paid"))
    assert unaccounted([text], BY_KEY) == {paid: "possible double charge, listed on lines 3, 4"}


@pytest.mark.parametrize(
    ("header", "cells"),
    [
        ("Refund Status", "Failed"),
        ("Status,Status", "Failed,Paid"),
        ("Note,Status", "first try, failed,Paid"),
        ("Status", "canceled"),
    ],
)
def test_a_doubtful_failure_cannot_hide_a_double_charge(unaccounted, paid, header, cells):
    left = unaccounted([f"key,{header}", f"{paid},{cells}", f"{paid},{cells}"], BY_KEY)
    assert left == {paid: "possible double charge, listed on lines 2, 3"}


def test_a_failed_row_agrees_with_a_decline_and_is_only_printed_beside_a_success(control, unaccounted, reconcile, paid):
    CardPayer(card="declined").pay()
    control.plan(Fault.ERROR_AFTER_EFFECT)
    CardPayer().pay()
    declined, held = (each.key for each in control.requests()[-2:])
    failed = export(*[(key, "Failed") for key in (paid, declined, held, LOST)])
    assert unaccounted([failed], BY_KEY, BY_NAME) == {held: "in flight"}
    status, lines = reconcile(export((paid, "Failed")), BY_KEY)
    assert (status, lines[2:4]) == (0, ["Accepted here, but not paid: 1 payment.", f"  {paid}"])
    assert unaccounted([export((declined, "Refunded"))], BY_KEY) == {}
    paid_later = export((declined, "Failed"), (declined, "Paid"))
    assert unaccounted([paid_later], BY_KEY) == {declined: "sealed with 402"}


def test_a_row_does_not_excuse_a_charge_whose_record_disagrees(control, unaccounted, paid):
    CardPayer(card="declined").pay()
    control.plan(Fault.ERROR_AFTER_EFFECT)
    CardPayer().pay()
    declined, held = (each.key for each in control.requests()[-2:])
    Group.objects.bulk_create(Group(name=name) for name in (declined, held, LOST))
    left = unaccounted([paid, declined, held, LOST], BY_KEY, BY_NAME)
    assert left == {declined: "sealed with 402", held: "in flight"}


def test_the_limit_holds_for_each_kind_of_finding(reconcile, unaccounted):
    listed = [*(f"lost {number}" for number in range(30)), LOST, LOST]
    text = "\n".join(listed)
    assert reconcile(text, BY_KEY, "--limit=2")[1] == [
        "0 of 31 accounted for",
        "  lost 0: unknown",
        "  lost 1: unknown",
        f"  {LOST}: unknown; possible double charge, listed on lines 31, 32",
        "  and 28 more: unknown",
    ]
    assert reconcile(text, BY_KEY)[1][-1] == "  and 10 more: unknown"
    assert reconcile(text, BY_KEY, "--limit=0")[0] == 3
    assert list(unaccounted(listed, BY_KEY, "--limit=1")) == ["lost 0", LOST]


@pytest.mark.parametrize(("end", "line"), [("", 300_001), ("\n", 2)])
def test_a_long_run_of_carriage_returns_is_read(unaccounted, end, line):
    left = unaccounted([LOST + "\r" * 300_000 + end + LOST], BY_KEY)
    assert left == {LOST: f"unknown; possible double charge, listed on lines 1, {line}"}


def test_a_large_export_is_in_memory_only_as_bytes_and_once_as_text(monkeypatch, capsys):
    content = ("key,note\n" + f"{LOST},{'x' * 2000}\n" * 5000).encode()
    monkeypatch.setattr("sys.stdin", TextIOWrapper(BytesIO(content), encoding="utf-8"))
    call_command("idempotency", "reconcile")  # This imports what the command needs.
    import_module("charset_normalizer")
    tracemalloc.start()
    try:
        with pytest.raises(CommandError, match="Not accounted for: 1"):
            call_command("idempotency", "reconcile", "--against=-", BY_KEY)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert "5,000 lines" in capsys.readouterr().out
    assert peak < len(content) * 2.5
