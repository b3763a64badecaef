"""Replay the messages of a form's view. At a double click, the browser drops the cookie that holds them."""

import json

from django.contrib import messages
from django.contrib.messages.storage.base import BaseStorage, Message
from django.contrib.messages.storage.cookie import CookieStorage
from django.contrib.messages.storage.session import SessionStorage
from django.http import HttpRequest
from django.utils.safestring import SafeData, mark_safe
from django.utils.translation import gettext as _

from ...claims.keyed_request import Replay
from ...core.headers import MESSAGES
from ...internals.django.messages import list_queued, list_waiting


def describe_messages(queued: list[Message]) -> str:
    """Return the value of the note ``:messages``."""
    described = []
    for message in queued:
        text, tags = str(message.message), message.extra_tags  # Both may be lazy.
        described.append((message.level, text, None if tags is None else str(tags), isinstance(text, SafeData)))
    return json.dumps(described)


def list_unshown(request: HttpRequest) -> list[Message]:
    """Return the messages that this request has queued so far, and that no page has shown."""
    storage = messages.get_messages(request)
    return list_queued(storage) if isinstance(storage, BaseStorage) else []


def may_go_to_session(request: HttpRequest, note: str) -> bool:
    """Return whether a replay may save these messages in the session. The default storage does if they are large."""
    return isinstance(messages.get_messages(request), SessionStorage) or len(note) > CookieStorage.max_cookie_size


def queue_again(request: HttpRequest, replay: Replay) -> None:
    """Queue the recorded messages, except those that are waiting already, as in the session."""
    storage = messages.get_messages(request)
    if not isinstance(storage, BaseStorage):
        return
    waiting = {(message.level, str(message.message)) for message in list_waiting(storage)}
    recorded = json.loads(dict(replay.response.headers)[MESSAGES])
    missing = [(level, text, *rest) for level, text, *rest in recorded if (level, text) not in waiting]
    if missing and replay.is_late:  # After Back and the same click, "Added" alone would be untrue.
        storage.add(messages.WARNING, _("This form was sent before. This is the result of the first time."))
    for level, text, tags, is_safe in missing:
        storage.add(level, mark_safe(text) if is_safe else text, tags)  # noqa: S308 - the view has marked it
