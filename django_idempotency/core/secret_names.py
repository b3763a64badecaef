"""Tell a password or the data of a card by the name of its field."""

import re

# Whole names, because a false alarm stops a payment: "has_password", "cvc_check" and "masked_card_number" are fine.
_SECRET = re.compile(
    r"""
    (new|old|current|confirm|user)? (password|passwd|passphrase) (1|2|confirm|confirmation)?
    | (card)? (cvv|cvv2|cvc|cvc2|securitycode|pin)
    | (card|creditcard|debitcard|cc) s? (number|num|no)
    """,
    re.VERBOSE,
)
_SEPARATORS = re.compile(r"[\W_]+")


def is_secret(name: str) -> bool:
    return _SECRET.fullmatch(_SEPARATORS.sub("", name).lower()) is not None
