"""The shop of the runbook. A module with another shop has a fixture of its own."""

import pytest


@pytest.fixture
def shop(committed_on_server, no_operations, settings, monkeypatch):
    from tests.support.payments.bank import Bank

    from .runbook_helpers import Shop

    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with Bank() as bank:
        settings.PROCESSOR_URL, settings.PROCESSOR_KEY = f"http://{bank.address}", "secret"
        shop = Shop(bank, monkeypatch)
        with shop.app.operations.client:
            yield shop
