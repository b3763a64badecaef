"""What a dump of the database gives away under the default settings, after a request through each interface."""

import re
import signal
from base64 import b64decode
from hashlib import sha256
from uuid import uuid4

import pytest

from tests.support.repository.releases import ROOT

from . import cases
from .workers import running, scratch_database

pytestmark = pytest.mark.wide

PIN = "pin-2580"

STATUSES = {
    **dict.fromkeys(["drf", "plain", "webhook", "phased", "mailing", "conditional", "correction"], 201),
    **dict.fromkeys(["refusal", "refused correction", "corrected refusal"], 400),
    "ninja": 200,
    "form": 302,
}


def decode(value):
    """Yield the value, and all that it may hold in hex or base64, wherever that begins."""
    yield value
    for run in re.findall(rb"[0-9a-fA-F]{12,}", value):
        for rest in run, run[1:]:
            yield from decode(bytes.fromhex(rest[: len(rest) // 2 * 2].decode()))
    for run in re.findall(rb"[\w+/-]{12,}", value):
        for start in range(4):
            yield from decode(
                b64decode(run[start:].replace(b"-", b"+").replace(b"_", b"/") + b"A" * (-len(run[start:]) % 4))
            )


def read_dump(worker):
    return b"\n".join(each for value in worker.ask("dump") for each in decode(bytes.fromhex(value)))


def plant_and_search(code, folder):
    """Return the interfaces whose token is in the dump, the hashes of the PIN in it, and how many messages it has."""
    with scratch_database(folder) as database, running(code, database, folder) as worker:
        worker.ask("install")
        worker.ask("add_order")
        planted = worker.ask("plant_secrets", pin=PIN)
        assert planted["statuses"] == STATUSES, worker.log.read_text()
        dump = read_dump(worker)
        messages = worker.ask("count_tasks")
        if code == ROOT:
            assert "mailing:POST" in worker.ask("read_scopes_of_tasks")[0], "the dump has the scope of a task"
    assert len(planted["tokens"]) == len(STATUSES) + 2, "the function and the task"
    assert planted["hashes"]
    assert PIN.encode() not in dump
    # An id keeps only the first six bytes of a hash unchanged.
    hashes = [
        each for each in (*planted["hashes"], sha256(PIN.encode()).hexdigest()) if bytes.fromhex(each)[:6] in dump
    ]
    return {name for name, token in planted["tokens"].items() if token.encode() in dump}, hashes, messages


@pytest.fixture(autouse=True)
def _planting_urls(monkeypatch):
    pytest.importorskip("ninja")
    monkeypatch.setenv("SHOP_URLS", "shop.planting")


def test_a_dump_has_no_token_and_no_unkeyed_hash_of_a_pin(folder):
    assert plant_and_search(ROOT, folder) == (set(), [], 1)


def test_a_dump_lacks_the_paths_that_unfinished_records_name(folder, monkeypatch):
    monkeypatch.setenv("SHOP_URLS", "shop.urls")
    paths = {name: f"/drf/{name}/7/token-in-path/{uuid4()}/" for name in ("was_atomic", "phased")}
    with scratch_database(folder) as database, running(ROOT, database, folder) as worker:
        worker.ask("install")
        for (key, path), step in zip(paths.items(), ("run", "capture"), strict=True):
            case = cases.request(key, f"{path}?token-in-query")
            assert worker.ask("post_and_die", step=step, **case) == -signal.SIGKILL
            assert worker.ask("request_line_of", key=key) == f"POST {path}"
        dump = read_dump(worker)
    assert b"drf_was_atomic" in dump, "the scope"
    assert b"token-in-" not in dump


@pytest.mark.full
def test_the_search_of_a_dump_finds_the_tokens_and_hashes_that_release_0_9_stores(release, folder):
    leaks, hashes, _ = plant_and_search(release("0.9.0"), folder)
    # It records no 400, and holds no message.
    assert leaks == {
        "drf",
        "plain",
        "ninja",
        "form",
        "webhook",
        "operation",
        "conditional",
        "correction",
        "function",
        "task",
    }
    assert hashes
