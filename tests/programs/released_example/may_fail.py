"""The tests of the latest release that may fail on today's package. Empty the table after each release.

An entry names a test as the run prints it. Without its brackets, the name stands for all cases of the test. The path
of a file stands only for an error in importing that file, and then none of its tests run.
"""

from .verdict import Reason

MAY_FAIL: dict[str, tuple[Reason, str]] = {}
