"""The tutorials, word for word: what they tell readers to write and run is written and run, and answers as they say."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.walkthrough import REPOSITORY, Walkthrough, assert_printed

TUTORIAL = REPOSITORY / "docs/tutorial/index.md"
CARD_PAYMENTS = REPOSITORY / "docs/tutorial/card-payments.md"
LOOK = "import django_idempotency; print(django_idempotency.__file__)"


pytestmark = [pytest.mark.full, pytest.mark.timeout(400)]


def test_the_tutorial_works_as_it_says(tmp_path: Path, installed_wheel: Path) -> None:
    reader = Walkthrough(tmp_path, installed_wheel, own_curl=True)
    try:
        reader.follow(TUTORIAL.read_text(encoding="utf-8"))
        # Not the checkout, which every import of this test run finds.
        reader.follow(f"```sh\npython -c '{LOOK}'\n```")
        assert_printed(f"{installed_wheel}/…", reader.printed)
    finally:
        reader.close()


def test_the_tutorial_of_card_payments_works_as_it_says(tmp_path: Path, installed_wheel: Path) -> None:
    reader = Walkthrough(tmp_path, installed_wheel)
    try:
        reader.follow(CARD_PAYMENTS.read_text(encoding="utf-8"))
    finally:
        reader.close()


def test_the_wheel_has_what_the_package_reads(installed_wheel: Path) -> None:
    package = installed_wheel / "django_idempotency"
    assert (package / "py.typed").exists()
    there = {path.relative_to(package) for path in package.rglob("*.sql")}
    source = REPOSITORY / "django_idempotency"
    assert there == {path.relative_to(source) for path in source.rglob("*.sql")} != set()
