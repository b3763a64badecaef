"""Record the response that the code around a view has made of a refusal, after the view's writes have committed.

Those writes cannot wait for that code, which may hold a lock or choose a tenant. So they commit with the response that
Django would make, and the exception goes on. A duplicate that comes in between gets that response.
"""

import logging
from dataclasses import replace

from django.contrib.messages import get_messages
from django.contrib.messages.storage.base import BaseStorage
from django.db import Error as DatabaseFailure
from django.http import HttpRequest, HttpResponseBase

from ..claims.base import Claim
from ..core.headers import CORRECTABLE, REFUSED_BEFORE, REFUSED_IF
from ..core.states import RecordedResponse
from ..storage.replacing import replace_response
from ..transactions.errors import error_class
from .plan import Plan
from .recording import render_and_classify
lazy from .forms.submissions import Submission

logger = logging.getLogger("django_idempotency")


class Amendment:
    """Create it before Django's error page is rendered."""

    def __init__(
        self, plan: Plan, claim: Claim, request: HttpRequest, error: Exception, form: Submission | None
    ) -> None:
        self.plan, self.claim, self.request, self.error, self.form = plan, claim, request, error, form
        messages = get_messages(request)
        self._unshown = messages if isinstance(messages, BaseStorage) and not messages.used else None
        self._shown_on_error_page: BaseStorage | None = None

    def keep_messages(self) -> None:
        """Keep the messages that Django's error page has shown, because the client may get a redirect instead."""
        if self._unshown is not None and self._unshown.used:
            self._shown_on_error_page = self._unshown
            self._unshown.used = False

    def resume(self, outcome: HttpResponseBase | BaseException) -> HttpResponseBase:
        if outcome is self.error and self._shown_on_error_page is not None:
            self._shown_on_error_page.used = True  # Nobody has caught the error, so the client gets that page.
        if isinstance(outcome, BaseException):
            raise outcome
        response, result = render_and_classify(
            self.plan, self.claim, self.request, outcome, self.error, form=self.form, is_outside=True
        )
        if response.status_code < 500 and not response.streaming:
            try:
                self._amend(result.record())
            except DatabaseFailure as error:
                logger.error("%s keeps Django's error page: %s.", self.claim.row.id, error_class(error))  # noqa: TRY400
        return response

    def _amend(self, response: RecordedResponse) -> None:
        store, row = self.claim.store, self.claim.row
        record = store.find(row.id)
        if record and record.response and record.owner_token == row.owner_token:
            notes = [each for each in record.response.headers if each[0] in (CORRECTABLE, REFUSED_BEFORE, REFUSED_IF)]
            replace_response(store, record, replace(response, headers=(*response.headers, *notes)))

    def give_up(self) -> None:
        """The claim has ended already."""
