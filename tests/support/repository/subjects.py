"""Marks for the subjects whose tests lie in many folders, as in ``pytest -m forms``.

A test gets such a mark from the words in its folder, its file or its name, so a new test rarely needs a decorator. The
patterns rather take a test too many, such as one in which "form" means a shape.
"""

import re

SUBJECTS = {
    "forms": re.compile(r"\b(forms?|browser visits|double clicks?|pages? of errors|provisional pages?|model admin)\b"),
    "outbox": re.compile(r"\b(outbox|queues?|stage[ds]?|resending|unsent|(deferred|given up) tasks?)\b"),
}


def find_subjects(test_id: str) -> list[str]:
    without_parameters = test_id.partition("[")[0]
    words = re.sub(r"[\W_]+", " ", without_parameters)
    return [subject for subject, pattern in SUBJECTS.items() if pattern.search(words)]
