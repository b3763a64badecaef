"""If Django renames a private name, the package fails and says so. ``tests.programs.renames`` tries every name."""

import django
import pytest
import rest_framework

from tests.programs.renames.copies import SAFE, Copies, Verdict
from tests.programs.renames.names import DJANGO, DRF, find_names
from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def copies(tmp_path_factory):
    return Copies(tmp_path_factory.mktemp("libraries"), ROOT)


def test_the_project_gets_the_right_results_while_nothing_is_renamed(copies):
    assert copies.expected["answers"] == {
        "another body": [201, 422],
        "exempt view": {"in_transaction": False},
        "failed logins": 1,
        "corrected form": [200, 302],
    }
    assert copies.judge(copies.expected) is Verdict.UNNOTICED


@pytest.mark.parametrize(
    ("library", "name"),
    [
        (django, "_stream"),
        (django, "_non_atomic_requests"),
        (django, "_live_receivers"),
        (django, "_errors"),
        (rest_framework, "_errors"),
    ],
    ids=lambda each: getattr(each, "__name__", each),
)
def test_a_renamed_name_gives_no_result_but_an_error_that_names_the_release(copies, library, name):
    report = copies.run_without(library.__name__, name)
    assert report["answers"] == {}
    assert copies.judge(report) in SAFE
    assert all(f"{library.__name__} {library.__version__} lacks {name}," in each for each in report["errors"].values())


def test_a_new_use_of_a_private_name_is_found_in_the_source(tmp_path):
    (tmp_path / "internals").mkdir()
    (tmp_path / "internals/rest_framework.py").write_text("getattr(request, '_full_data', None)")
    (tmp_path / "internals/celery.py").write_text("task._cache")
    (tmp_path / "rows.py").write_text("rows._result_cache, connection.needs_rollback")
    found = {each for each in find_names(tmp_path) if not each[1].startswith("_auth")}
    assert found == {(DRF, "_full_data"), (DJANGO, "_result_cache"), (DJANGO, "needs_rollback")}
