"""With a new key, a project does what it does without this package. Its retry repeats nothing of the handler.

``DIFFERENCES`` has the exceptions. ``PROJECTS=2000`` plays more projects, and ``PROJECTS=17:18`` only the seed 17.
"""

import os

import pytest
from django.db import connection

from tests.acceptance.scenarios.allowed_differences import DIFFERENCES
from tests.acceptance.scenarios.generated_surroundings import Project
from tests.support.databases.observers import OF_GENERATORS
from tests.support.repository.releases import ROOT

QUICK = range(12)
MANY = range(*map(int, os.environ.get("PROJECTS", "12:300").split(":")))


def test_a_key_changes_nothing_around_a_handler(play_projects):
    play_projects(Project, QUICK)


@pytest.mark.wide
@pytest.mark.timeout(1800)
def test_a_key_changes_nothing_around_the_handlers_of_many_projects(play_projects):
    play_projects(Project, MANY)


@pytest.mark.wide
@pytest.mark.timeout(1800)
@pytest.mark.skipif(connection.vendor != "postgresql", reason="only there does a savepoint travel with its write")
@pytest.mark.parametrize("observer", OF_GENERATORS)
def test_a_key_changes_nothing_around_a_handler_whose_sql_is_observed(play_projects, observer):
    with OF_GENERATORS[observer]() as seen:
        play_projects(Project, MANY[: len(MANY) // 6 + 1])
    assert any(str(sql).startswith("INSERT") for sql in seen)


def test_the_manual_states_each_allowed_difference():
    for each in DIFFERENCES:
        text = " ".join((ROOT / "docs" / each.page).read_text().split())
        assert each.sentence in text
