"""The clients of the guide for Python, as they are printed there, against a server whose answers get lost."""

from __future__ import annotations

from types import SimpleNamespace
from uuid import uuid4

import pytest

from example_project.demo.faultproxy import Fault, FaultProxy
from example_project.payments.models import Charge
from tests.support.processes.servers import served
from tests.support.repository.recipes import find_recipe

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def api(django_db_setup):
    with served() as api:
        yield api


def client_of_the_guide(library, url, token):
    page = {"httpx": "clients.md", "requests": "../reference/clients.md"}[library]
    code = find_recipe(page, f"import {library}\n")
    names = {}
    exec(code.replace("https://api.example.com", url).replace("Token ...", f"Token {token}"), names)
    return names["send"], names.get("api") or names["session"]


@pytest.mark.parametrize("library", ["httpx", "requests"])
def test_money_is_taken_once_though_an_answer_is_lost(api, payer, crowd, library, monkeypatch):
    # A proxy for the world outside does not know our ports.
    monkeypatch.setenv("NO_PROXY", "*")
    payment = SimpleNamespace(account=payer.account.pk, amount=42_00, key=uuid4())
    with FaultProxy(api.address) as proxy:
        send, connections = client_of_the_guide(library, proxy.url, payer.token)
        proxy.fault = Fault.CUT
        answer = crowd.start(send, payment)
        proxy.next_answered()
        proxy.fault = Fault.PASS
        charge = answer.result(60)
        assert send(payment) == charge
        connections.close()
    assert (str(Charge.objects.get().pk), charge["amount"]) == (charge["id"], 42_00)
