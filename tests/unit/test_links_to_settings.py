"""Each setting has a heading in the reference, to which a link can lead."""

import re

from django_idempotency import IdempotencyPolicy
from django_idempotency.conf import SETTINGS
from tests.support.repository.walkthrough import REPOSITORY

REFERENCE = REPOSITORY / "docs/reference/settings.md"


def read_prose(page):
    return re.sub(r"^ *```.*?^ *```$", "", page.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL)


def test_the_reference_has_one_anchor_for_each_setting_and_each_field_of_the_policy():
    headings = re.findall(r"^#+ `?(\w+)`?$", read_prose(REFERENCE), re.MULTILINE)
    names = {"settings", *map(str.lower, SETTINGS), *IdempotencyPolicy.__dataclass_fields__}
    assert sorted(map(str.lower, headings)) == sorted(names)


def test_the_reference_spells_each_setting_as_a_project_writes_it():
    spelled = re.findall(r"^(?:###|Setting:) `([A-Z0-9_]+)`", read_prose(REFERENCE), re.MULTILINE)
    assert sorted(spelled) == sorted(SETTINGS)
