"""Payments whose answers get lost, whose workers are killed and whose bank is silent, and what customers pay for them.

    python -m example_project.demo              # under a minute; ends with 0 if everything was as promised
    python -m example_project.demo --verbose    # with each request and each check
    python -m example_project.demo --serve      # the same to try in a browser, and the admin, until Ctrl-C

It brings its own PostgreSQL unless DATABASE_URL names one, and takes everything down again that it started.
"""

from __future__ import annotations

import argparse
import os
import secrets
import signal
import sys
from typing import NoReturn

from django.db import OperationalError

from .postgres import PostgresUnavailable, database_url
from .processor import ProcessorServer
from .serving import ApiServer, FragileApi
from .story import RED, Scene, Story

PROCESSOR_TIMEOUT = 2
"""Seconds. Short, so that nobody waits long where it does not answer; a claim is stale after twice that."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m example_project.demo", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--verbose", action="store_true", help="print each request and each check")
    parser.add_argument("--serve", action="store_true", help="serve a page to try it on, and the admin, until Ctrl-C")
    options = parser.parse_args()
    # As an exception, a request to end passes through every "with" below, and each stops what it started.
    signal.signal(signal.SIGTERM, _end)
    try:
        print("Starting a database, a card processor and an API.", file=sys.stderr)
        database_url()
        with ProcessorServer() as processor:
            _set_up_django(processor)
            return _serve(processor) if options.serve else _tell(processor, Story(verbose=options.verbose))
    except PostgresUnavailable as error:
        print(error, file=sys.stderr)
        return 1
    except OperationalError as error:
        print(f"The database of DATABASE_URL does not answer: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("\nStopped.")
        return 128 + signal.SIGINT


def _tell(processor: ProcessorServer, story: Story) -> int:
    # Not before: the scenes know the models.
    from .scenes import Scenes
    from .stage import Stage

    with (
        ApiServer({"ROOT_URLCONF": "example_project.demo.checkout.urls"}) as api,
        FragileApi("before_seal", "after_call/authorise", "before_hooks") as fragile,
    ):
        story.say(f"The card processor listens on {processor.url}")
        story.say(f"The API listens on {api.url}")
        stage = Stage(story, api, fragile, processor)
        scenes = Scenes(stage)
        story.title("Without django-idempotency")
        story.tell(Scene("The answer is lost, the customer tries again", "CHARGED TWICE", scenes.unprotected), RED)
        story.title("With django-idempotency")
        for scene in scenes.protected():
            story.tell(scene)
        story.table({"without": stage.count(stage.carol), "with": stage.count(stage.alice, stage.bob)})
        if story.end():
            return 0
        last_lines = "\n".join(api.log().splitlines()[-40:])
        print(f"\nThe last that the API printed:\n{last_lines}", file=sys.stderr)
        return 1


def _serve(processor: ProcessorServer) -> int:
    from .checkout.invitation import invite
    from .checkout.network import checkout

    with checkout(processor.control) as (network, api):
        print(f"Try to get charged twice: {network.url}\n", flush=True)
        invite(api, processor.control)
        try:
            signal.pause()
        except KeyboardInterrupt:
            return 0
    return 0


def _set_up_django(processor: ProcessorServer) -> None:
    """For this process, which looks into the books, and by inheritance for the API's."""
    os.environ["DJANGO_SETTINGS_MODULE"] = "example_project.settings"
    os.environ["IDEMPOTENCY_FAILPOINTS_ENABLED"] = "true"
    os.environ.setdefault("SECRET_KEY", secrets.token_urlsafe(32))
    os.environ["WEBHOOK_SECRETS"] = f"acme={secrets.token_hex(16)}"
    # The same in each run, because the database stays.
    os.environ.setdefault("IDEMPOTENCY_ENCRYPTION_KEYS", "only-for-the-demo-and-known-to-everybody")
    os.environ["PROCESSOR_URL"] = processor.url
    os.environ["PROCESSOR_TIMEOUT"] = str(PROCESSOR_TIMEOUT)
    # Kept in this process, to be counted.
    os.environ["MAIL_BACKEND"] = "django.core.mail.backends.locmem.EmailBackend"

    import django
    from django.core.management import call_command

    django.setup()
    call_command("migrate", verbosity=0)


def _end(signum: int, frame: object) -> NoReturn:
    raise SystemExit(128 + signum)


if __name__ == "__main__":
    sys.exit(main())
