"""Notice that a view has sent a mail, so that the page of its form is not mistaken for one that has had no effect.

The ``send_messages()`` of each backend is wrapped, because ``send_mass_mail()`` does not call ``EmailMessage.send()``.
"""

from collections.abc import Callable
from functools import cache, wraps

from django.core.mail.backends.base import BaseEmailBackend

from ..internals.loggers import is_logging
lazy from .base import find_current_claim, note_effect


@cache  # ready() can run twice.
def watch_mails() -> None:
    _watch_backend(BaseEmailBackend)
    # Django imports a backend only for its first mail, so most of these classes do not exist yet.
    setattr(BaseEmailBackend, "__init_subclass__", classmethod(_watch_new_backend))  # noqa: B010


def _watch_new_backend(backend: type[BaseEmailBackend], /, **options: object) -> None:
    super(BaseEmailBackend, backend).__init_subclass__(**options)
    _watch_backend(backend)


def _watch_backend(backend: type[BaseEmailBackend]) -> None:
    for subclass in backend.__subclasses__():
        _watch_backend(subclass)
    if "send_messages" in vars(backend):
        setattr(backend, "send_messages", _note_mails_of(backend.send_messages))  # noqa: B010


def _note_mails_of[**P](send_messages: Callable[P, int]) -> Callable[P, int]:
    @wraps(send_messages)
    def send(*args: P.args, **kwargs: P.kwargs) -> int:
        sent = send_messages(*args, **kwargs)
        # The mail of a log handler, such as AdminEmailHandler, reports an error, and must not block the order.
        if sent != 0 and find_current_claim() is not None and not is_logging():
            note_effect(is_mail=True)
        return sent

    return send
