"""The dashboard and the page about storage show what the health checks advise, with commands and ids marked."""

import re
from html import unescape

import pytest
from django.core.checks import Warning as CheckWarning

from django_idempotency.admin.dashboard import data
from tests.support.databases.records import held

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

LIST = "/admin/django_idempotency/idempotencykey/"
ID = "0b0e9c5c-8a54-4d0f-9d3e-6f1f4c7a2b11"


def read_faults(client, page="dashboard"):
    html = client.get(f"{LIST}{page}/").content.decode()
    return " ".join(re.findall(r'<p class="fault".*</p>', html))


@pytest.mark.parametrize("page", ["dashboard", "store"])
def test_a_fault_links_to_its_record_and_shows_its_command_as_code(admin_client, page):
    key = held(attempts=3)
    faults = read_faults(admin_client, page)
    assert f"<code>manage.py idempotency show {key.pk}</code> says why" in faults
    assert f'The oldest: <a href="{LIST}{key.pk}/change/">{key.pk}</a>.' in faults


@pytest.mark.parametrize(
    "hint",
    [
        "Run <code>manage.py idempotency sweep --forever</code>, or Celery beat.",
        "Run <code>manage.py idempotency prune --database eu-1</code> as the owner.",
        "Run <code>manage.py migrate --fake django_idempotency zero --database default</code>, and wait.",
        "Drop it, and then <code>migrate django_idempotency --database default</code>.",
        "A partition is being detached: run <code>idempotency prune</code>.",
    ],
)
def test_the_code_of_a_command_ends_after_its_last_argument(admin_client, monkeypatch, hint):
    fault = CheckWarning("It fails.", hint=re.sub("</?code>", "", hint))
    monkeypatch.setattr(data, "find_faults", lambda alias: [fault])
    assert hint in read_faults(admin_client)


def test_a_name_in_a_fault_stays_text(admin_client, monkeypatch):
    fault = CheckWarning(f"<b>shop</b> keeps failing on '{ID}'.", hint="Run manage.py check --database <i>.")
    monkeypatch.setattr(data, "find_faults", lambda alias: [fault])
    faults = read_faults(admin_client)
    assert not re.search("<[abi][ >]", faults)
    assert fault.msg in unescape(faults)
