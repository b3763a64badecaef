import pytest

from tests.programs.protections import EXPECTED_IN, NOTICED_LATER, PACKAGE, PROJECT, PROTECTIONS, Edit


@pytest.mark.parametrize("protection", PROTECTIONS)
def test_the_edits_that_take_a_protection_out_still_apply(protection):
    for edit in PROTECTIONS[protection]:
        text = edit.edited(PROJECT)
        assert text != (PROJECT / PACKAGE / edit.file).read_text(encoding="utf-8")
        if edit.file.endswith(".py"):
            compile(text, edit.file, "exec")  # Any test would notice a syntax error.


def test_an_edit_whose_text_is_gone_is_refused():
    with pytest.raises(LookupError, match="has 0 times"):
        Edit("apps.py", "no such line", "").edited(PROJECT)


def test_each_file_that_is_expected_to_notice_exists_and_belongs_to_a_protection():
    assert EXPECTED_IN.keys() <= PROTECTIONS.keys()
    assert [file for file in EXPECTED_IN.values() if not (PROJECT / file).is_file()] == []


@pytest.mark.parametrize("protection", NOTICED_LATER)
def test_each_test_that_must_notice_later_exists_and_belongs_to_a_protection(protection):
    test = NOTICED_LATER[protection]
    assert protection in PROTECTIONS
    assert f"def {test.name}(" in (PROJECT / test.file).read_text(encoding="utf-8")
