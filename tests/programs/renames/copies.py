"""Run the project on copies of the two libraries in which one name is renamed, and judge what it reports."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from typing import TypedDict

from .names import DJANGO, DRF, find_files_by_word, folder_of


class Report(TypedDict):
    errors: dict[str, str]
    """What the package has raised, by the step: "start", "check", or the name of a visit."""

    other_errors: dict[str, str]
    answers: dict[str, object]


class Verdict(StrEnum):
    AT_START = "fails at the start"
    IN_CHECK = "fails in the checks and in each request"
    LATE = "FAILS ONLY IN SOME STEPS"
    WRONG = "GIVES A WRONG RESULT IN SILENCE"
    UNNOTICED = "IS NOT NOTICED"


SAFE = (Verdict.AT_START, Verdict.IN_CHECK)


class Copies:
    """:param root: the folder that has the package."""

    def __init__(self, folder: Path, root: Path) -> None:
        self._folder, self._root = folder, root
        for library in (DJANGO, DRF):
            shutil.copytree(folder_of(library), folder / library, ignore=shutil.ignore_patterns("*.po", "static"))
        self.expected = self._run()  # This also compiles the modules.
        if self.expected["errors"] or self.expected["other_errors"]:
            raise RuntimeError(f"The project fails although nothing is renamed: {self.expected}")

    def run_without(self, library: str, name: str) -> Report:
        with self._renaming(library, name):
            return self._run("-B")  # Python could take the bytecode of one renaming for that of the next.

    def judge(self, report: Report) -> Verdict:
        """An error counts only if the package has raised it. A renaming may also break the libraries themselves."""
        if "start" in report["errors"]:
            return Verdict.AT_START
        if {"check", *self.expected["answers"]} <= {*report["errors"]}:
            return Verdict.IN_CHECK
        if report["errors"] or report["other_errors"]:
            return Verdict.LATE
        return Verdict.UNNOTICED if report["answers"] == self.expected["answers"] else Verdict.WRONG

    @contextmanager
    def _renaming(self, library: str, name: str) -> Iterator[None]:
        files = find_files_by_word(library)[name]
        renamed = f"_next{name}" if name.startswith("_") else f"next_{name}"
        try:
            for file in files:
                path = self._folder / library / file
                path.write_text(re.sub(rf"\b{name}\b", renamed, path.read_text(encoding="utf-8")), encoding="utf-8")
            yield
        finally:
            for file in files:
                shutil.copy2(folder_of(library) / file, self._folder / library / file)

    def _run(self, *options: str) -> Report:
        command = [sys.executable, "-P", *options, str(Path(__file__).with_name("project.py"))]
        environment = os.environ | {"PYTHONPATH": f"{self._folder}:{self._root}", "PYTHONDONTWRITEBYTECODE": ""}
        report: Report = json.loads(subprocess.check_output(command, env=environment, timeout=120))
        return report
