"""The tests of the latest release that may fail on today's package. Empty the table after each release.

An entry names a test as the run prints it. Without its brackets, the name stands for all cases of the test. The path
of a file stands only for an error in importing that file, and then none of its tests run.
"""

from .verdict import Reason

MAY_FAIL: dict[str, tuple[Reason, str]] = {
    "tests/unit/test_docs.py::test_what_the_pages_take_from_the_code_is_up_to_date": (
        Reason.CHANGED_WORDING,
        "It compares the package's problems and runbook, word for word, with those that the release's docs would give.",
    ),
    "tests/acceptance/scenarios/test_logs.py::test_a_release_says_so": (
        Reason.CORRECTED_RESULT,
        "Its view writes and returns 400, and it expects the log to be silent about the lost write.",
    ),
    "tests/acceptance/scenarios/test_logs.py::test_nobody_is_spoken_of": (
        Reason.CORRECTED_RESULT,
        "Its view writes and returns 400, and it allows no warning that names the view.",
    ),
    "tests/packages/internals/test_python.py::test_the_stack_level_skips_the_frames_of_the_named_packages": (
        Reason.PRIVATE_NAME,
        "stack_level_outside has moved from internals/python.py to core/deprecation.py.",
    ),
}
