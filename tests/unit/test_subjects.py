"""Which tests ``-m forms`` and ``-m outbox`` choose."""

import pytest

from tests.support.repository.subjects import find_subjects


@pytest.mark.parametrize(
    ("test_id", "subjects"),
    [
        ("tests/integration/forms/test_pages.py::test_one", ["forms"]),
        ("tests/acceptance/browser/visits/test_back.py::test_one[chromium]", ["forms"]),
        ("tests/acceptance/celery/test_outbox_brokers.py::test_one", ["outbox"]),
        ("tests/unit/test_keys.py::test_a_form_stages_a_task", ["forms", "outbox"]),
        ("tests/releases/formats/test_imports.py::test_a_malformed_key[form]", []),
    ],
)
def test_whole_words_of_the_path_and_the_name_choose_the_marks(test_id, subjects):
    assert find_subjects(test_id) == subjects


def test_a_test_with_the_word_outbox_in_its_name_gets_that_mark(request):
    assert request.node.get_closest_marker("outbox")
    assert not request.node.get_closest_marker("forms")
