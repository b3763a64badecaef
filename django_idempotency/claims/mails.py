"""Notice that a view has sent a mail, so that the page of its form is not mistaken for one that has had no effect.

The ``send_messages()`` of each backend is wrapped, because ``send_mass_mail()`` does not call ``EmailMessage.send()``.
"""

from collections.abc import Callable

from django.core.mail.backends.base import BaseEmailBackend

from ..internals.loggers import is_logging
from ..internals.patching import install, intercept
lazy from .base import find_current_claim, note_effect


def watch_mails() -> None:
    _watch_backend(BaseEmailBackend)
    # Django imports a backend only for its first mail, so most of these classes do not exist yet.
    install(BaseEmailBackend, "__init_subclass__", classmethod(_watch_new_backend))


def _watch_new_backend(backend: type[BaseEmailBackend], /, **options: object) -> None:
    super(BaseEmailBackend, backend).__init_subclass__(**options)
    _watch_backend(backend)


def _watch_backend(backend: type[BaseEmailBackend]) -> None:
    for subclass in backend.__subclasses__():
        _watch_backend(subclass)
    if "send_messages" in vars(backend):
        intercept(backend, "send_messages", _send_and_note)  # type: ignore[arg-type]


def _send_and_note(send_messages: Callable[..., int], /, *args: object, **kwargs: object) -> int:
    sent = send_messages(*args, **kwargs)
    # The mail of a log handler, such as AdminEmailHandler, reports an error, and must not block the order.
    if sent != 0 and find_current_claim() is not None and not is_logging():
        note_effect(is_mail=True)
    return sent
