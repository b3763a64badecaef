"""Amounts as people read them. The books and the API count in minor units."""

from decimal import Decimal

# ISO 4217. Other currencies have two.
_DECIMALS = {
    **dict.fromkeys(("BIF", "CLP", "DJF", "GNF", "ISK", "JPY", "KMF", "KRW"), 0),
    **dict.fromkeys(("PYG", "RWF", "UGX", "VND", "VUV", "XAF", "XOF", "XPF"), 0),
    **dict.fromkeys(("BHD", "IQD", "JOD", "KWD", "LYD", "OMR", "TND"), 3),
}


def format_money(minor_units: int, currency: str) -> str:
    """Return ``35.00 EUR`` for 3500 cents."""
    return f"{Decimal(minor_units).scaleb(-_DECIMALS.get(currency, 2))} {currency}"
