"""Formats amounts for display. The database and the API use minor units, such as cents."""

from decimal import Decimal

# The number of decimal places, from ISO 4217. Other currencies have two.
_DECIMALS = {
    **dict.fromkeys(("BIF", "CLP", "DJF", "GNF", "ISK", "JPY", "KMF", "KRW"), 0),
    **dict.fromkeys(("PYG", "RWF", "UGX", "VND", "VUV", "XAF", "XOF", "XPF"), 0),
    **dict.fromkeys(("BHD", "IQD", "JOD", "KWD", "LYD", "OMR", "TND"), 3),
}


def format_money(minor_units: int, currency: str) -> str:
    """Return ``35.00 EUR`` for 3500 cents."""
    decimals = _DECIMALS.get(currency, 2)
    amount = Decimal(minor_units).scaleb(-decimals)
    return f"{amount} {currency}"
