"""Decode a file that a processor or a spreadsheet has saved, and split it into cells."""

from __future__ import annotations

import codecs
import csv
import re
import sys
from io import StringIO
from pathlib import Path

Table = dict[int, list[str]]
"""The rows that are not empty, by the number of their first line."""

SEPARATORS = "\t;|,"
"""The comma is last, because amounts and names often contain one."""


class UnreadableExport(ValueError):
    """The message continues a sentence that begins with the name of the file."""


def read_text(path: str) -> str:
    try:
        content = getattr(sys.stdin, "buffer", sys.stdin).read() if path == "-" else Path(path).read_bytes()
        text = content if isinstance(content, str) else _decode(content)
    except (OSError, UnicodeError) as error:
        raise UnreadableExport(f"cannot be read: {error}. Pass a CSV file, or one key or reference a line.") from error
    if "\0" in text:
        raise UnreadableExport(
            "is not text: it has NUL bytes. If it is a workbook or an archive, save the table as CSV."
        )
    # Files that were joined have a byte order mark at the start of each part.
    text = re.sub(r"\r+\n|\r", "\n", text).replace("\ufeff", "")
    return re.sub(r"\Asep=.\n", "\n", text)  # This line is a hint for Excel.


def _decode(content: bytes) -> str:
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return content.decode("utf-16")
    try:
        return content.decode("utf-8")
    except UnicodeDecodeError:
        # Another code page garbles only letters outside ASCII, and a reference with those is then listed as unknown.
        return content.removeprefix(codecs.BOM_UTF8).decode("cp1252", errors="replace")


def split_lines(text: str) -> Table:
    return {number: [line.strip()] for number, line in enumerate(text.split("\n"), 1) if line.strip()}


def split_cells(text: str, separator: str) -> Table:
    # Without strict, a quote that is never closed would swallow all later rows.
    lines = (line.rstrip(" \n") + "\n" for line in StringIO(text))
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=True, strict=True)
    table, number = {}, 1
    try:
        for row in reader:
            # Exports write ="007" so that a spreadsheet keeps the value as text.
            cells = [re.sub(r'^="(.*)"$', r"\1", cell.strip()) for cell in row]
            if any(cells):
                table[number] = cells
            number = reader.line_num + 1
    except csv.Error as error:
        raise UnreadableExport(f"is not valid CSV from line {number} on: {error}. Check the quotes there.") from error
    return table
