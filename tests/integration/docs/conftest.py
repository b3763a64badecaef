"""The shop of the runbook. A module with another shop has a fixture of its own."""

import pytest


@pytest.fixture
def shop(committed_on_server, settings, monkeypatch):
    from tests.support.payments.bank import Bank

    from .runbook_helpers import Shop

    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with Bank() as bank:
        bank.imitate_the_example()
        settings.PROCESSOR_URL = f"http://{bank.address}"
        yield Shop(bank, monkeypatch)
