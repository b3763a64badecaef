"""Amounts as people read and type them. The database and the API use minor units, such as cents."""

import re
from decimal import Decimal

from django import forms

# The number of decimal places, from ISO 4217. Other currencies have two.
_DECIMALS = {
    **dict.fromkeys(("BIF", "CLP", "DJF", "GNF", "ISK", "JPY", "KMF", "KRW"), 0),
    **dict.fromkeys(("PYG", "RWF", "UGX", "VND", "VUV", "XAF", "XOF", "XPF"), 0),
    **dict.fromkeys(("BHD", "IQD", "JOD", "KWD", "LYD", "OMR", "TND"), 3),
}
_SYMBOLS = {"EUR": "€", "GBP": "£", "JPY": "¥", "USD": "$"}
# Three digits after a comma may be thousands. After a point, they pass only in a currency with three decimal places.
_NUMBER = re.compile(r"[0-9]{1,12}([.,][0-9]{1,2}|\.[0-9]{3})?")


def count_decimals(currency: str) -> int:
    return _DECIMALS.get(currency, 2)


def format_money(minor_units: int, currency: str) -> str:
    """Return ``35.00 EUR`` for 3500 cents."""
    amount = Decimal(minor_units).scaleb(-count_decimals(currency))
    return f"{amount} {currency}"


def parse_money(typed: str, currency: str) -> int:
    """Return 2000 cents for ``20``, ``20,00`` or ``20 €``. Raise ValueError if in doubt, as for ``1,000``."""
    number = typed.upper().strip()
    for name in (currency, _SYMBOLS.get(currency, "")):
        number = number.removeprefix(name).removesuffix(name).strip()
    units, _, fraction = number.replace(",", ".").partition(".")
    decimals = count_decimals(currency)
    if not _NUMBER.fullmatch(number) or len(fraction) > decimals:
        raise ValueError(f"{typed!r} is no clear amount in {currency}.")
    return int(units + fraction.ljust(decimals, "0"))


def clean_money(typed: str, currency: str) -> int:
    """Parse the amount of a form's field, or raise that field's error."""
    try:
        return parse_money(typed, currency)
    except ValueError as error:
        example = format_money(1250 * 10 ** count_decimals(currency), currency)
        raise forms.ValidationError(f"Enter an amount such as {example}, with no separator of thousands.") from error
