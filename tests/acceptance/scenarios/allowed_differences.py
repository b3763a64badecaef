"""Where a generated project may differ from the same project without this package, and where the manual says so."""

from collections.abc import Callable
from typing import NamedTuple

from django.db import connection

from django_idempotency import IdempotencyMode

from .generated_views import Refused
from .surroundings import CLIENT_ERRORS, Outage

LASTING = ("row", "mail", "task")


class Difference(NamedTuple):
    """:param excuses: yields what may differ in a ``Case``, such as "answer" or ``("missing", "row", "handler")``."""

    page: str
    sentence: str
    excuses: Callable


class Case:
    """A project, and what it does without this package."""

    def __init__(self, project, oracle, has_key):
        self.project, self.oracle = project, oracle
        self.is_transactional = has_key and project.mode in (IdempotencyMode.ATOMIC, IdempotencyMode.LEASED)
        self.is_at_most_once = has_key and project.mode is IdempotencyMode.AT_MOST_ONCE
        self.is_phased = project.mode is IdempotencyMode.PHASED
        self.ran = {piece for trace, piece in oracle.traces if trace == "run"}

        self.inside = self._find_inside()
        """The pieces that run between the claim and the end of the protection."""
        self.before = self.ran & {"authentication", "login.before", "outer.before", "base.before"} - self.inside
        """Those in the view that run before the claim."""

        self.error = project.end if isinstance(project.end, type) else None
        self.catcher = next((each for each in ("inner", "base", "outer") if f"{each}.catch" in self.ran), None)
        is_answered = self.error in project.answered_by_framework
        self.escapes = self.error and not is_answered and f"{self.catcher}.catch" not in self.inside
        """Whether the handler's exception leaves the protection."""
        self.answer = self._find_answer()
        """How the first piece that catches the exception answers."""
        is_success = self.answer in ("200", "redirect")
        is_own_refusal = self.error is Refused and self.answer
        is_refused_by_middleware = self.middleware_catches() and not self.catcher and not is_success
        is_refusal = self.error in CLIENT_ERRORS or is_own_refusal or is_refused_by_middleware
        self.is_crash = self.escapes and not is_refusal
        # The REST framework has seen the exception that its handler, or a base class behind the mixin, catches.
        is_seen = project.is_rest and not project.is_item
        self.is_caught_crash = is_seen and self.error in (Outage, RuntimeError) and is_success
        self.is_5xx = project.end == 500 or (self.error is RuntimeError and self.catcher and not is_success)

    def _find_inside(self):
        project = self.project
        names = ["handler", "inner.", "exception_handler", "process_template_response"]
        if not project.is_base_outside:
            names += ["base.after", "base.catch"] if project.is_rest else ["base."]
        if project.is_item:
            names += ["base.", "outer.", "login.", "authentication"]
        return {each for each in self.ran if each.startswith(tuple(names)) and not each[-1].isdigit()}

    def _find_answer(self):
        project = self.project
        if project.answer_to_own and self.error in (Refused, Outage):
            return project.answer_to_own
        if self.catcher:
            return getattr(project, self.catcher).answer
        return project.middleware_answer if self.middleware_catches() else None

    def middleware_catches(self):
        project = self.project
        return (
            "process_exception" in project.hooks and self.error and issubclass(self.error, project.caught_by_middleware)
        )


def find_excused(project, oracle, *, has_key):
    case = Case(project, oracle, has_key)
    return {excuse for each in DIFFERENCES for excuse in each.excuses(case)}


def missing(pieces, traces=LASTING):
    return [("missing", trace, piece) for piece in pieces for trace in traces]


def added(pieces, traces=LASTING):
    return [("added", trace, piece) for piece in pieces for trace in traces]


def rolled_back(case):
    if case.is_transactional and (case.is_crash or case.is_caught_crash or case.is_5xx):
        yield from ["rerun", *missing(case.inside)]


def released(case):
    is_refusal = case.error is not None or case.project.end in (400, 404)
    if case.is_transactional and is_refusal:
        yield from ["rerun"]


def without_operation(case):
    if case.is_phased and case.project.end != 201:
        yield from ["rerun"]


def interrupted(case):
    is_unanswered = case.is_crash and not case.catcher
    is_hidden = (case.is_crash or case.is_caught_crash) and case.answer == "200"
    if case.is_at_most_once and (case.is_5xx or is_unanswered or is_hidden):
        yield from ["interrupted"]


def dropped_messages(case):
    if case.is_transactional and case.project.atomic_requests and case.error:
        yield from missing(case.inside, ["task"])


def sent_at_once(case):
    if case.is_transactional and "row" not in case.project.traces.effects.get("handler", ()):
        if case.is_crash or case.is_5xx:
            yield "repeated", "task"


def early_error_views(case):
    if case.is_transactional and case.escapes and case.catcher:
        yield from added(["process_exception", "handler400", "handler403", "handler404"], ("run", "message", *LASTING))
        if case.middleware_catches() and case.project.middleware_answer == "page":
            yield "added", "run", "process_template_response"


def repeated_exception_hooks(case):
    if case.is_transactional and case.is_crash:
        yield from added(["process_exception"], ("run", "message", "task"))


def committed_before_claim(case):
    if not case.project.atomic_requests:
        return
    is_leased = case.is_transactional and case.project.mode is IdempotencyMode.LEASED
    has_new_user = case.is_at_most_once and "creates" in (case.project.login or "")
    if is_leased or case.is_phased or has_new_user or (case.is_at_most_once and connection.vendor == "sqlite"):
        yield from [*added(case.before), *missing(["in the wrapper", "after the wrapper"], ["app.tenant"])]


def outside_transaction(case):
    if case.is_phased and case.project.atomic_requests:
        yield from missing(["inner.unlock", "base.unlock"], ["uncommitted"])
        yield from [*added(case.ran - {"handler"}), ("missing", "app.user", "after the wrapper")]


def setting_in_phase(case):
    if case.is_phased and case.project.wrapper == "adds a setting":
        yield from [("added", "app.user", "after the wrapper")]


def recorded_refusal(case):
    if case.is_transactional and case.project.atomic_requests and case.error:
        yield from added(case.ran - {"handler"})


def new_transaction(case):
    if case.is_at_most_once and case.project.atomic_requests and case.error and not case.escapes:
        yield from added({"base.after", "outer.after"} - case.inside)


def lock_before_commit(case):
    if case.is_transactional:
        inside = ["inner"] if case.project.is_base_outside else ["inner", "base"]
        # Only the response to the project's own exception tells whether its writes commit.
        is_undecided = case.escapes and case.error is Refused
        inside += ["base", "outer", "login"] if case.project.is_item or is_undecided else []
        yield from added([f"{name}.unlock" for name in inside], ["uncommitted"])


def own_setting(case):
    if case.is_transactional and case.project.login == "sets the tenant" and "authentication" in case.inside:
        yield from added(["in the wrapper", "after the wrapper"], ["app.tenant"])


def headers_of_operation(case):
    if case.is_phased and case.project.end == 201:
        yield from ["X-inner", "X-base", "Cache-Control"]


VIEWS = "how-to/views.md"
DIFFERENCES = [
    Difference(VIEWS, "A 5xx or a crash rolls the view's writes back", rolled_back),
    Difference("how-to/outcomes.md", "released, unless [the view has written]", released),
    Difference(
        "how-to/outcomes.md",
        "In [PHASED mode](views.md#choose-a-mode), a release rolls nothing back",
        without_operation,
    ),
    Difference(VIEWS, "ends in a 5xx, a 408 or another exception, or its worker dies", interrupted),
    Difference("how-to/tasks.md", "A rollback drops the message", dropped_messages),
    Difference("how-to/tasks.md", "**A message goes out at once** before the view's first write", sent_at_once),
    Difference("explanation/limits.md", "`handler404` and its like get the exception first", early_error_views),
    Difference("explanation/limits.md", "After a crash, `process_exception` runs again", repeated_exception_hooks),
    Difference(VIEWS, "committing the claim also commits the work of earlier code", committed_before_claim),
    Difference(VIEWS, "A view in PHASED mode has no transaction but those of its phases", outside_transaction),
    Difference("how-to/tenants.md", "In a phase, a nested `@once` function or a stored function", setting_in_phase),
    Difference(VIEWS, "the writes of the code around the handler commit with that record", recorded_refusal),
    Difference(VIEWS, "the rest of an outer decorator, gets a new transaction", new_transaction),
    Difference("how-to/tenants.md", "and the view's own stays", own_setting),
    Difference(
        "explanation/limits.md",
        "as in Redis, ends before the commit",
        lock_before_commit,
    ),
    Difference("reference/operations.md", "Each retry gets them, but none that the view sets", headers_of_operation),
]
