"""Decode a file that a processor or a spreadsheet has saved, and split it into cells, one row at a time."""

from __future__ import annotations

import codecs
import csv
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from io import BytesIO, TextIOWrapper
from itertools import repeat
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from ...core.contexts import contextmanager

Rows = Iterator[tuple[int, list[str]]]
"""The rows that are not empty, each with the number of its first line."""

SEPARATORS = "\t;|,"
"""The comma is last, because amounts and names often contain one."""

_BUFFER_BYTES = 8 * 1024 * 1024
_HINT_FOR_EXCEL = re.compile(r"sep=.")
_TEXT_FORMULA = re.compile(r'^="(.*)"$')


class UnreadableExport(ValueError):
    """The message continues a sentence that begins with the name of the file."""


@contextmanager
def open_export(path: str) -> Iterator[IO[str]]:
    """Open a file, or standard input for ``-``, so that it can be read several times."""
    try:
        with ExitStack() as stack:
            content = _open_bytes(path, stack)
            yield stack.enter_context(_decode(content))
    except (OSError, UnicodeError) as error:
        raise UnreadableExport(f"cannot be read: {error}. Pass a CSV file, or one key or reference a line.") from error


def _open_bytes(path: str, stack: ExitStack) -> IO[bytes]:
    if path != "-":
        file = stack.enter_context(Path(path).open("rb"))  # noqa: SIM115 - the stack closes it
        if file.seekable():
            return file
        return _copy_pipe(file, stack)
    if hasattr(sys.stdin, "buffer"):
        return _copy_pipe(sys.stdin.buffer, stack)
    return BytesIO(sys.stdin.read().encode())


def _copy_pipe(pipe: IO[bytes], stack: ExitStack) -> IO[bytes]:
    start = pipe.read(_BUFFER_BYTES)
    if len(start) < _BUFFER_BYTES:  # A small export needs no writable disk.
        return BytesIO(start)
    copy = stack.enter_context(TemporaryFile())  # noqa: SIM115 - the stack closes it
    copy.write(start)
    shutil.copyfileobj(pipe, copy)
    copy.seek(0)
    return copy


def _decode(content: IO[bytes]) -> IO[str]:
    if content.read(2) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE):
        return TextIOWrapper(content, "utf-16", newline="")
    if _is_utf8(content):
        return TextIOWrapper(content, "utf-8", newline="")
    # Another code page garbles only letters outside ASCII, and a reference with those is then listed as unknown.
    return TextIOWrapper(content, "cp1252", errors="replace", newline="")


def _is_utf8(content: IO[bytes]) -> bool:
    content.seek(0)
    blocks = iter(partial(content.read, _BUFFER_BYTES), b"")
    try:
        for _ in codecs.iterdecode(blocks, "utf-8"):
            pass
    except UnicodeDecodeError:
        return False
    return True


def read_rows(file: IO[str], separator: str | None) -> Rows:
    """Read the file from its start. Without a separator, each line is one cell."""
    if separator:
        return _split_cells(file, separator)
    lines = enumerate(map(str.strip, _read_lines(file)), 1)
    return ((number, [line]) for number, line in lines if line)


def _split_cells(file: IO[str], separator: str) -> Rows:
    lines = (line.rstrip(" ") + "\n" for line in _read_lines(file))
    # Without strict, a quote that is never closed would swallow all later rows.
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=True, strict=True)
    number = 1
    try:
        for row in reader:
            cells = list(map(str.strip, row))
            if '="' in "".join(cells):  # Exports write ="007" so that a spreadsheet keeps the value as text.
                cells = [_TEXT_FORMULA.sub(r"\1", cell) for cell in cells]
            if any(cells):
                yield number, cells
            number = reader.line_num + 1
    except csv.Error as error:
        raise UnreadableExport(f"is not valid CSV from line {number} on: {error}. Check the quotes there.") from error


def _read_lines(file: IO[str]) -> Iterator[str]:
    for number, raw in enumerate(_split_lines(file), 1):
        if "\0" in raw:
            raise UnreadableExport(
                "is not text: it has NUL bytes. If it is a workbook or an archive, save the table as CSV."
            )
        line = raw.replace("\ufeff", "")  # Files that were joined have a byte order mark at the start of each part.
        if number == 1:
            line = line.removeprefix(codecs.BOM_UTF8.decode("cp1252"))
            if _HINT_FOR_EXCEL.fullmatch(line):
                line = ""
        yield line


def _split_lines(file: IO[str]) -> Iterator[str]:
    """Yield the lines without their ends. Any number of carriage returns before a line feed end only one line."""
    file.seek(0)
    returns = 0
    for line in file:
        if returns and line == "\r":
            returns += 1
        elif returns and line == "\r\n":
            returns = 0
        else:
            if returns:
                yield from repeat("", returns - 1)
            yield line.rstrip("\r\n")
            returns = int(line.endswith("\r"))
