"""What the pages need beyond their registration. It is imported by the first page that somebody opens.

Methods import from this module, and not from those that it names. A second thread then waits here until all are loaded.
"""

from ..operations.hold_reasons import describe
from ..outbox.given_up_tasks import is_given_up
from ..outbox.staged_tasks import measure_backlog, select_unsent
from ..recovery.decisions import Refusal, Refused, ResultRejected, find_rejection
from ..recovery.resuming import count_resumable, resume_keys, select_keys, word_entry
from ..recovery.support.finding import find_by_ids
from ..recovery.support.repeats import find_repeats, may_be_double
from ..recovery.support.task_texts import HOW_TO_FIND_OUT, describe_origin, find_own_record
from ..recovery.task_decisions import TaskDecision, decide_task, word_task_entry
from .dashboard.pages import show_dashboard, show_store
from .decision_forms import MANUAL_DECISIONS, SweepNow
from .finding_pages import show_search
from .references import find_references, was_ended_by_hand
from .story import count_own_entries, describe_told, summarize, tell_decisions, tell_story, tell_task_decisions

__all__ = [
    "HOW_TO_FIND_OUT", "MANUAL_DECISIONS", "Refusal", "Refused", "ResultRejected", "SweepNow", "TaskDecision",
    "count_own_entries", "count_resumable", "decide_task", "describe", "describe_origin", "describe_told",
    "find_by_ids", "find_own_record", "find_references", "find_rejection", "find_repeats", "is_given_up",
    "may_be_double", "measure_backlog", "resume_keys", "select_keys", "select_unsent", "show_dashboard", "show_search",
    "show_store", "summarize", "tell_decisions", "tell_story", "tell_task_decisions", "was_ended_by_hand", "word_entry",
    "word_task_entry",
]  # fmt: skip
