"""Apply the rules for forms to one request: say what its page means for its key, and what its record must note."""

from django.http import HttpRequest, HttpResponse, HttpResponseBase

from ...claims.base import Claim
from ...claims.endings import IdlePage, SpecialKey
from ...core.headers import DEAD_END, MESSAGES, NEW_KEY
from ...core.states import IdempotencyMode
from ..sessions.keeping import SessionKeeper
from .errors import FormErrors
from .messages import describe_messages, list_unshown, may_go_to_session
from .pages import find_own_keys, has_key_field
lazy from ...internals.django.admin import runs_action

type Note = tuple[str, str]


class Submission:
    """A request whose key is a form's. Create it just before the view, and call ``read_page`` after the rendering."""

    special_key = SpecialKey.SINGLE_USE

    _page_if_idle: IdlePage | None = None
    """What the response is if the view turns out to have written nothing. None if the usual rules apply."""

    def __init__(self, request: HttpRequest, claim: Claim, session: SessionKeeper | None) -> None:
        self._request, self._claim, self._session = request, claim, session
        self._is_in_admin = getattr(request, "idempotent_admin", False)
        self._messages_of_middleware = list_unshown(request)
        self._notes_on_keys: list[Note] = []
        if session:
            session.remember_data()

    def read_page(self, page: HttpResponseBase, status: int, errors: FormErrors, *, is_rejection: bool) -> None:
        """Call this only for a response that the view has returned, and not for one that is made of its exception.

        :param status: that of the view, before a middleware has changed it.
        :param is_rejection: the page tells the customer that her input was not accepted, or only in part.
        """
        self._page_if_idle = self._classify_idle_page(status)
        if is_rejection and isinstance(page, HttpResponse) and self._replaces_key(page):
            self.special_key = SpecialKey.REPLACED
            self._notes_on_keys = [(NEW_KEY, key) for key in find_own_keys(page.content, self._request.path)]
            if not self._notes_on_keys and errors is FormErrors.NONE:
                self._notes_on_keys = [DEAD_END]

    def _replaces_key(self, page: HttpResponse) -> bool:
        if page.status_code not in (200, 400, 422):
            return False
        if len(page.content) > self._claim.policy.max_response_bytes:
            return False  # Its replay would have no body, and would say that the form was processed.
        return has_key_field(page.content) and self._claim.row.key.encode() not in page.content

    def _classify_idle_page(self, status: int) -> IdlePage | None:
        if self._claim.policy.mode not in (IdempotencyMode.ATOMIC, IdempotencyMode.LEASED):
            return None  # In the other modes, we do not see whether the view writes.
        if status == 200 and self._is_in_admin and runs_action(self._request):
            return IdlePage.EXPORT
        # A request with the header Precognition only validates a form, and is answered with 204 or 422.
        is_validation = status in (204, 422) and "HTTP_PRECOGNITION" in self._request.META
        return IdlePage.FORM if status == 200 or is_validation else None

    @property
    def may_be_idle(self) -> bool:
        """Whether the status allows an *idle* page, such as a preview, whose view has written nothing."""
        return self._page_if_idle is not None

    def find_idle_page(self) -> IdlePage | None:
        """Return None also if the view has changed the session. The claim looks for other writes itself."""
        return self._page_if_idle if self.may_be_idle and not self._has_changed_session() else None

    def _has_changed_session(self) -> bool:
        return self._session is not None and self._session.is_changed_by_view()

    def list_notes(self) -> list[Note]:
        note = self._describe_messages()
        return self._notes_on_keys if note is None else [*self._notes_on_keys, (MESSAGES, note)]

    def _describe_messages(self) -> str | None:
        if self._is_in_admin:
            return None  # The admin has its own message for a replay, and may still refuse that replay.
        queued = [each for each in list_unshown(self._request) if each not in self._messages_of_middleware]
        if not queued:
            return None
        note = describe_messages(queued)
        if len(note) > self._claim.policy.max_response_bytes:
            return None  # A message may hold what a body holds, so a project that stores no bodies stores none.
        if may_go_to_session(self._request, note) and self._has_changed_session():
            return None  # A replay that saves the session could undo that change, and bring back an emptied cart.
        return note
