"""Read a storage of ``django.contrib.messages``. Iterating over it, which is the public way, uses its messages up."""

from django.contrib.messages.storage.base import BaseStorage, Message


def list_queued(storage: BaseStorage) -> list[Message]:
    """Return the messages of this request that no page has shown."""
    return list(getattr(storage, "_queued_messages", ()))


def list_waiting(storage: BaseStorage) -> list[Message]:
    """Return those, and the messages of earlier requests."""
    return [*getattr(storage, "_loaded_messages", ()), *list_queued(storage)]
