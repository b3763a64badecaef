"""Tries each payment in a file once. No customer comes back, so the sweepers have to finish all of them."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import django

from django_idempotency.core.errors import OutcomeUnknown

AT_ONCE = 100


def main():
    django.setup()
    from .operations import pay

    def try_once(intent):
        with suppress(OutcomeUnknown):
            pay(intent=intent)

    with ThreadPoolExecutor(AT_ONCE) as pool:
        list(pool.map(try_once, Path(sys.argv[1]).read_text().split()))


if __name__ == "__main__":
    main()
