"""Amounts as people read and type them. The database and the API use minor units, such as cents."""

from decimal import Decimal

# The number of decimal places, from ISO 4217. Other currencies have two.
_DECIMALS = {
    **dict.fromkeys(("BIF", "CLP", "DJF", "GNF", "ISK", "JPY", "KMF", "KRW"), 0),
    **dict.fromkeys(("PYG", "RWF", "UGX", "VND", "VUV", "XAF", "XOF", "XPF"), 0),
    **dict.fromkeys(("BHD", "IQD", "JOD", "KWD", "LYD", "OMR", "TND"), 3),
}


def count_decimals(currency: str) -> int:
    return _DECIMALS.get(currency, 2)


def format_money(minor_units: int, currency: str) -> str:
    """Return ``35.00 EUR`` for 3500 cents."""
    amount = Decimal(minor_units).scaleb(-count_decimals(currency))
    return f"{amount} {currency}"
