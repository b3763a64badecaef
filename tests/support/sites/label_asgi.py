"""Django's ASGI application. It creates the file that HUNG_UP names once it has learned that a client has gone."""

import os
from pathlib import Path

from django.core.asgi import get_asgi_application

django_application = get_asgi_application()


async def application(scope, receive, send):
    has_answered = False

    async def receive_and_note():
        message = await receive()
        if message["type"] == "http.disconnect" and not has_answered and "HUNG_UP" in os.environ:
            Path(os.environ["HUNG_UP"]).touch()  # noqa: ASYNC240
        return message

    async def send_and_note(message):
        nonlocal has_answered
        has_answered = message["type"] == "http.response.body" and not message.get("more_body")
        await send(message)

    if scope["type"] == "http":
        await django_application(scope, receive_and_note, send_and_note)
