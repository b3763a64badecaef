"""IDEMPOTENCY_REHEARSE, under the real test runners. The tests in ``rehearsed/cases.py`` must pass under each."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import django_idempotency

pytestmark = pytest.mark.wide

PYTEST = ["-m", "pytest", "rehearsed/cases.py"]
DJANGO = ["-m", "django", "test", "rehearsed.cases"]

EXPECTED = {
    "Orders:create:POST": "replayed",
    "Orders:upload:POST": "replayed",
    "Orders:decline:POST": "not tried: no request succeeded",
    "Orders:timely:POST": "replayed",
    "kept_pin:POST": "not tried: no request succeeded",
    "Orders:raised:POST": "not tried: no request succeeded",
    "Orders:early:POST": "replayed",
    "Orders:pin:POST": "replayed",
    "Orders:rolled_back:POST": "not tried: no request succeeded",
    "echo:POST": "replayed",
    "Orders:counted:POST": "not tried: its test counts or logs queries; IDEMPOTENCY_REHEARSE=all tries it uncounted",
    "Orders:invalid:POST": "not tried: no request succeeded",
    "form:POST": "replayed",
    "Orders:destroy:DELETE": "replayed",
    "unprotected:POST": "ran twice: 200, then 200; it is not protected",
    "visit:POST": "ran twice: 200, then 200; it is not protected",
    "Orders:durable:POST": "failed: RuntimeError with a key",
    "Orders:caught:POST": "failed: 500 with a key",
    "Orders:outage:POST": "not tried: no request succeeded",
    "kept_outage:POST": "not tried: no request succeeded",
    "Orders:deactivate:POST": "refused: 200, then 403; the retry did not get the first response",
    "contact:POST": "refused: 403 with a key",
}

VISIT = """
import django, django.test.utils
django.setup()
{prepare}
from rehearsed.urls import seen
django.test.Client().generic("POST", "/visit")
assert seen == [(None, None, b"")], seen
"""


@pytest.fixture
def run(tmp_path):
    shutil.copytree(Path(__file__).with_name("rehearsed"), tmp_path / "rehearsed")

    def run(*arguments, switch="1"):
        environment = {
            **os.environ,
            "DJANGO_SETTINGS_MODULE": "rehearsed.settings",
            "IDEMPOTENCY_REHEARSE": switch,
            "PYTEST_ADDOPTS": "",
            "PYTHONPATH": str(Path(django_idempotency.__file__).parents[1]),
            "TMPDIR": str(tmp_path),
        }
        command = [sys.executable, *arguments]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        assert list(tmp_path.glob("idempotency-rehearsal-*")) == []
        return done.stderr

    return run


@pytest.mark.parametrize(
    "runner",
    [
        pytest.param(DJANGO, id="django"),
        pytest.param([*DJANGO, "--parallel=2"], id="parallel"),
        pytest.param(PYTEST, id="pytest", marks=pytest.mark.full),
        pytest.param([*PYTEST, "-n2"], id="xdist", marks=pytest.mark.full),
    ],
)
def test_a_rehearsal_ends_with_one_list_by_endpoint(run, runner):
    _, listing = run(*runner).split("Idempotency rehearsal\n")

    without_warnings = re.sub(r"    warned: .*\n", "", listing)
    entries = re.findall(r"rehearsed\.urls\.(\S+)\n((?:    .*\n)+)", without_warnings)
    assert {endpoint: lines.strip() for endpoint, lines in entries} == EXPECTED
    assert "Endpoints: 8 replayed, 8 not tried, 2 ran twice, " in listing
    assert "Orders:durable:POST\n    warned: " in listing


def test_the_list_names_a_way_to_try_requests_whose_queries_are_capped(run):
    capped = ["-m", "django", "test", "rehearsed.capped"]
    (switch,) = re.findall(r"not tried: .*IDEMPOTENCY_REHEARSE=(\w+)", run(*capped))
    assert "Orders:create:POST\n    replayed" in run(*capped, switch=switch)


def read_unreached(listing):
    count, total, rest = re.search(r"no test has reached: (\d+) of (\d+)\.(.*)", listing, re.DOTALL).groups()
    return int(count), int(total), re.findall(r"rehearsed\.urls\.(\S+)", rest)


def test_a_rehearsal_counts_the_protected_handlers_that_no_test_has_reached(run):
    listing = run("-m", "django", "test", "rehearsed.few")
    count, total, names = read_unreached(listing)
    assert (total - count, names) == (3, [])
    assert "IDEMPOTENCY_REHEARSE=unreached" in listing


@pytest.mark.parametrize(
    "runner",
    [
        pytest.param(["-m", "django", "test", "rehearsed.few", "--parallel=2"], id="parallel"),
        pytest.param(["-m", "pytest", "rehearsed/few.py", "-n2"], id="xdist", marks=pytest.mark.full),
    ],
)
def test_a_rehearsal_lists_the_unreached_handlers_of_all_processes_on_request(run, runner):
    count, total, names = read_unreached(run(*runner, switch="unreached"))
    assert len(names) == count == total - 3
    assert {"Orders:upload:POST", "contact:POST", "webhook:POST"} <= set(names)
    assert not {"Orders:create:POST", "Orders:invalid:POST", "echo:POST", "unprotected:POST"} & set(names)


def test_requests_that_fail_for_one_cause_are_listed_with_it_once(run):
    _, listing = run("-m", "django", "test", "rehearsed.in_transaction").split("Idempotency rehearsal\n")
    assert listing.count("An atomic() block on 'default' is open around") == 1
    assert "Endpoints: 3 failed." in listing


def test_an_error_that_breaks_only_a_test_case_is_not_blamed_on_the_key(run):
    listing = run("-m", "django", "test", "rehearsed.caught")
    assert listing.count("not tried: it catches a database error without an atomic() block") == 2
    assert "Endpoints: 2 not tried." in listing


def test_a_rehearsal_blames_no_transaction_in_at_most_once_mode(run):
    listing = run("-m", "django", "test", "rehearsed.at_most_once")
    assert dict(re.findall(r"at_most_once\.(\w+):POST\n    (.*)\n", listing)) == {
        "early": "replayed",
        "durable": "replayed",
        "caught": "replayed",
        "misusing": "not tried: no request succeeded",
        "Hiding": "not tried: no request succeeded",
        "refusing": "not tried: no request succeeded",
        "Declining": "not tried: no request succeeded",
    }
    assert "Endpoints: 3 replayed, 4 not tried." in listing


def test_a_rehearsal_tries_forms_and_names_the_pages_that_lack_the_tag(run):
    listing = run("-m", "django", "test", "rehearsed.forms")
    entries = dict(re.findall(r"forms\.(\w+):POST\n((?:    .*\n)+)", listing))
    pages = {view: re.findall(r"on the page (\S+) has no", lines) for view, lines in entries.items()}
    assert {view: named for view, named in pages.items() if named} == {
        "pay": ["async", "button", "htmx", "second-form", "untagged"],
        "by_header": ["plain"],
    }
    assert {entries[view].strip() for view in ("order", "relay", "batch")} == {"replayed"}
    assert "without a session" in entries["subscribe"]
    assert "it is not protected" in entries["forward"]
    assert "does not read its key" not in listing


def test_ordinary_tests_of_healthy_views_pass_a_rehearsal_without_an_alarm(run):
    listing = run("-m", "django", "test", "rehearsed.ordinary")
    assert "Endpoints: 7 replayed, 2 not tried, 1 warned." in listing
    assert re.findall(r"(\w+):POST\n(?:    .*\n)*?    warned", listing) == ["contact"]  # It refuses anonymous callers.


def test_ordinary_tests_of_healthy_views_pass_without_a_rehearsal(run):
    run("-m", "django", "test", "rehearsed.ordinary", switch="0")


def test_nothing_is_rehearsed_outside_a_test_run(run):
    assert "no test has sent a write" in run("-c", VISIT.format(prepare=""))


def test_nothing_is_rehearsed_with_the_switch_off(run):
    assert run("-c", VISIT.format(prepare="django.test.utils.setup_test_environment()"), switch="0") == ""


def test_a_rehearsal_knows_the_operations_of_a_protected_ninja_api(run):
    pytest.importorskip("ninja")
    listing = run(
        "-m", "django", "test", "rehearsed.ninja_api", "--settings=rehearsed.ninja_settings", switch="unreached"
    )
    assert dict(re.findall(r"(\S+):POST\n    (replayed|not tried|ran twice)", listing)) == {
        "invoices.create": "replayed",
        "rehearsed.ninja_api.pay": "replayed",
        "rehearsed.ninja_api.staff": "not tried",
    }
    assert listing.endswith("no test has reached: 1 of 4.\n    refunds.create:POST\n")
