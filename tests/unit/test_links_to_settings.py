"""A reader who meets the name of a setting in the manual can follow a link to its description."""

import re

from django_idempotency import IdempotencyPolicy
from django_idempotency.conf import SETTINGS
from tests.support.repository.walkthrough import REPOSITORY

DOCS = REPOSITORY / "docs"
REFERENCE = DOCS / "reference/settings.md"

# Django has a setting of this name too, so only IDEMPOTENCY["DATABASES"] is known to mean ours.
ALSO_OF_DJANGO = {"DATABASES"}


def read_prose(page):
    return re.sub(r"^ *```.*?^ *```$", "", page.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL)


def find_named_settings(prose):
    named = set()
    for code in re.findall(r"`([^`]+)`", prose):
        named |= set(re.findall(r"^[A-Z][A-Z0-9_]+\b", code)) - ALSO_OF_DJANGO
        named |= set(re.findall(r"""IDEMPOTENCY\[["'](\w+)""", code))
    return named & set(SETTINGS)


def find_linked_settings(prose, page):
    links = re.findall(r"\]\(([^)#]+)#(\w+)\)", prose)
    return {anchor.upper() for address, anchor in links if (page.parent / address).resolve() == REFERENCE}


def test_each_page_that_names_a_setting_links_to_its_heading():
    unlinked = []
    for page in sorted(set(DOCS.rglob("*.md")) - {REFERENCE, DOCS / "changelog.md"}):
        prose = read_prose(page)
        names = find_named_settings(prose) - find_linked_settings(prose, page)
        unlinked += [f"{page.relative_to(DOCS)}: {name}" for name in sorted(names)]
    assert not unlinked, "\n".join(["Link these to reference/settings.md#<name in lower case>:", *unlinked])


def test_the_reference_has_one_anchor_for_each_setting_and_each_field_of_the_policy():
    headings = re.findall(r"^#+ `?(\w+)`?$", read_prose(REFERENCE), re.MULTILINE)
    names = {"settings", *map(str.lower, SETTINGS), *IdempotencyPolicy.__dataclass_fields__}
    assert sorted(map(str.lower, headings)) == sorted(names)


def test_the_reference_spells_each_setting_as_a_project_writes_it():
    spelled = re.findall(r"^(?:###|Setting:) `([A-Z0-9_]+)`", read_prose(REFERENCE), re.MULTILINE)
    assert sorted(spelled) == sorted(SETTINGS)


def test_a_setting_is_found_alone_with_a_value_and_in_its_dictionary():
    prose = '`LEASE`, `REQUIRED = False`, `IDEMPOTENCY["SCOPE"]`, and Django\'s `DATABASES` and `USE_TZ`'
    assert find_named_settings(prose) == {"LEASE", "REQUIRED", "SCOPE"}
