"""What the pages need beyond their registration. It is imported by the first page that somebody opens.

Methods import from this module, and not from those that it names. A second thread then waits here until all are loaded.
"""

from ..operations.hold_reasons import describe
from ..outbox.staged_tasks import measure_backlog, select_unsent
from ..recovery.decisions import Refusal, Refused, ResultRejected, find_rejection
from ..recovery.resuming import count_resumable, resume_keys, select_keys, word_entry
from ..recovery.support.finding import find_by_ids
from ..recovery.support.repeats import find_repeats, may_be_double
from .dashboard.pages import show_dashboard, show_store
from .decision_forms import MANUAL_DECISIONS, SweepNow
from .finding_pages import show_search
from .references import find_references, was_ended_by_hand
from .story import count_own_entries, describe_told, summarize, tell_decisions, tell_story

__all__ = [
    "MANUAL_DECISIONS", "Refusal", "Refused", "ResultRejected", "SweepNow", "count_own_entries", "count_resumable",
    "describe", "describe_told", "find_by_ids", "find_references", "find_rejection", "find_repeats", "may_be_double",
    "measure_backlog", "resume_keys", "select_keys", "select_unsent", "show_dashboard", "show_search", "show_store",
    "summarize", "tell_decisions", "tell_story", "was_ended_by_hand", "word_entry",
]  # fmt: skip
