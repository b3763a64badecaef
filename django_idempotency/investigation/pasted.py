"""Read a key or an id that a person has copied from a mail, a chat or a log."""

import re
import unicodedata
from contextlib import suppress

from ..core.arguments import as_key
from ..core.errors import MalformedKey
from ..core.keys_and_ids import as_id, parse_key

_QUOTES = "\"'`<>\u2018\u2019\u201a\u201c\u201d\u201e\u00ab\u00bb\u2039\u203a"

_BY_CATEGORY = {
    "Cf": "",  # invisible formatting
    "Cs": "",  # surrogates
    "Cc": " ",  # control characters
    "Pd": "-",  # dashes
}


def tidy(text: str) -> str:
    """Undo what editors do to a text: invisible characters, odd spaces and dashes, and quotes around it."""
    plain = "".join(_BY_CATEGORY.get(unicodedata.category(char), char) for char in text)
    return " ".join(plain.split()).strip(f"{_QUOTES} ")


def read_reference(text: str, header: str) -> list[str]:
    """Return each key or id that the text may mean, or nothing if it can be neither.

    The text as it is counts too, because quotes and capitals can be part of a key.

    :param header: the name of the header, which may have been copied with its value.
    """
    label = rf"^({re.escape(header)}|Idempotency[-_ ]Key|instance|reference)[{_QUOTES} ]*[:=]"
    value = re.sub(label, "", tidy(text), flags=re.IGNORECASE)
    bare = tidy(value.rstrip(".,;"))
    spellings = [text, text.strip(), tidy(text), value.strip(), tidy(value), bare]
    if as_id(bare):
        spellings += [bare.lower(), bare.upper()]

    keys = []
    for spelling in spellings:
        with suppress(MalformedKey):
            key = parse_typed_key(spelling)
            if key not in keys:
                keys.append(key)
    return keys


def parse_typed_key(text: str) -> str:
    """Return the key that is written exactly: as in the header, as it is stored, or as ``@once`` was given it.

    :raises MalformedKey: it is empty.
    """
    try:
        return parse_key(text)
    except MalformedKey:
        return as_key(text)
