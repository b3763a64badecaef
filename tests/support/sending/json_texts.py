"""Random JSON texts, for comparing the ways to canonicalize them."""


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


def text_or_none(write, raw):
    try:
        return write(raw)
    except ValueError:
        return None
