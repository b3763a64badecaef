"""Random JSON texts, with the spellings in which parsers differ."""

NUMBERS = (
    *("0", "-0", "-0.0", "-0.000", "1.50", "100.0", "0.0001", "0.00009", "-0.000001", "0.00000", "1E2", "1e-7", "1e16"),
    *("9007199254740993", "18446744073709551616", "-9223372036854775809", "10000000000000000.0", "1e400"),
)
CHARACTERS = (
    *"abB19 :/[{~u\x7f\x80éяю漢字\u2028\ud7ff\ue000\ufeff\uffff\U00010000\U0001f600\U0010ffff",
    *(r"\"", r"\\", r"\/", r"\b", r"\f", r"\n", r"\r", r"\t", r"\u0000", r"\u001F", r"\u0022", r"\u005c", r"\u0061"),
    *(r"\u007F", r"\u00E9", r"\\u00e9", r"\\xfc", r"\\U0001f600", r"\uffff", r"\uD83D\ude00"),
)
DAMAGE = (
    *(bytes([byte]) for byte in b'\0\t\n\v\f\x1f\x7f\x80\xff"\\,:.-+0eE[]{}/'),
    *(b"", b"\xef\xbb\xbf", b"\xc0\xaf", b"\xed\xa0\x80", b"\xf4\x90\x80\x80", rb"\ud800", rb"\udc00", rb"\u003a"),
)


def write_number(chance):
    def digits(*lengths):
        return "".join(chance.choices("0123456789", k=chance.choice(lengths)))

    whole = chance.choice(["", "-"]) + chance.choice(["0", "9" + digits(0, 0, 1, 7, 14, 15, 16)])
    exponent = chance.choice(["e", "E", "e-", "E+"]) + digits(1, 2, 3, 4)
    return whole + chance.choice(["", "." + digits(1, 2, 7, 8, 14, 15, 17)]) + chance.choice(["", "", exponent])


def write_json(chance, depth=2):
    """Return a text near the limits of floats, with names that repeat, and colons in every spelling."""
    texts = [
        r'"a"',
        r'"\u0061"',
        r'"b"',
        r'":"',
        r'"\u003a"',
        r'"\u003A"',
        r'"\\u003a"',
        r'"\":"',
        r'"é"',
        r'"\ud800"',
        r'"exact\u0020number"',
    ]
    kind, space = chance.randrange(5 if depth else 2), chance.choice(["", "", *" \t\r\n"])
    if kind < 2:
        return (write_number(chance) if kind else chance.choice([*texts, "true", "null", "NaN"])) + space
    values = [write_json(chance, depth - 1) for _ in range(chance.randrange(4))]
    if kind == 2:
        return "[" + ",".join(values) + "]"
    return "{" + ",".join(f"{chance.choice(texts)}{space}:{value}" for value in values) + "}"


def write_string(chance):
    characters = chance.choices(CHARACTERS, k=chance.choice([0, 1, 1, 2, 3, 40]))
    return '"' + "".join(characters) + '"'


def write_decimal(chance):
    whole = chance.randrange(10 ** chance.randrange(9))
    fraction = str(chance.randrange(10 ** chance.randrange(9)))
    return f"{whole}.{fraction.zfill(chance.randrange(8))}"


def write_spellings(chance, depth=2):
    kind = chance.randrange(7 if depth else 4)
    if kind == 0:
        return chance.choice([*NUMBERS, "true", "false", "null"])
    if kind == 1:
        return write_decimal(chance)
    if kind < 4:
        return write_string(chance)
    space = chance.choice(["", *" \t\r\n"])
    values = [write_spellings(chance, depth - 1) + space for _ in range(chance.randrange(5))]
    if kind == 4:
        return "[" + ",".join(values) + "]"
    members = [f"{write_string(chance)}{space}:{value}" for value in values]
    return "{" + ",".join(members) + "}"


def damage(chance, raw):
    start = chance.randrange(len(raw) + 1)
    end = start + chance.randrange(2)
    return raw[:start] + chance.choice(DAMAGE) + raw[end:]


def text_or_none(write, raw):
    try:
        return write(raw)
    except ValueError:
        return None
