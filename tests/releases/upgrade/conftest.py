"""A database that a release has filled and today's code has migrated. Its tests share it, in any order."""

import os
import signal
from functools import cache
from types import SimpleNamespace

import pytest
from django.db import connection

from tests.support.databases.vendors import is_mysql
from tests.support.repository.releases import FORMATS, LATEST_RELEASE, RELEASES, ROOT, export

from . import cases
from .workers import running, scratch_database


def name_fixtures(formats):
    """Name the fixtures of these formats, and that of the latest release, whose format is not filled twice."""
    earlier = [f"from_format_{number}" for number in formats if FORMATS[number] != LATEST_RELEASE]
    return [*earlier, "from_latest_release"]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("upgrade")


@pytest.fixture(scope="module")
def release(folder, request):
    """Returns the code of a format by its number, or that of a release by its version or as "latest"."""

    @cache
    def code(number):
        if number == 1 and connection.vendor == "mysql":
            pytest.skip("format 1 did not support MariaDB")
        if number in (1, 2, 3) and is_mysql(request.config):
            pytest.skip("formats 1 to 3 did not support MySQL")
        commit = {**FORMATS, **RELEASES, "latest": LATEST_RELEASE}[number]
        if commit != LATEST_RELEASE and request.config.getoption("narrow"):
            pytest.skip("a narrow run upgrades only from the latest release")
        try:
            return export(commit, folder / f"format-{number}")
        except RuntimeError as error:
            if os.environ.get("CI"):
                raise
            pytest.skip(str(error))

    return code


@pytest.fixture(scope="module")
def fresh_schema(folder):
    with scratch_database(folder) as database, running(ROOT, database, folder) as worker:
        worker.ask("install")
        return worker.ask("describe")


@pytest.fixture(scope="module")
def from_format_1(release, folder):
    with scratch_database(folder) as database:
        upgrade = _fill(release(1), database, folder, functions=[], encrypts=False)
        with running(release(1), database, folder) as old:
            upgrade.counts_before = old.ask("counts")
        with running(ROOT, database, folder) as upgrade.new:
            _migrate(upgrade)
            yield upgrade


@pytest.fixture(scope="module")
def from_format_2(release, folder):
    yield from _deploy_beside(release(2), folder, cases.FUNCTIONS, encrypts=False)


@pytest.fixture(scope="module")
def from_format_3(release, folder):
    yield from _deploy_beside(release(3), folder, [*cases.FUNCTIONS, "typed"])


@pytest.fixture(scope="module")
def from_format_4(release, folder):
    yield from _deploy_beside(release(4), folder, [*cases.FUNCTIONS, "typed"])


@pytest.fixture(scope="module")
def from_format_5(release, folder):
    yield from _deploy_beside(release(5), folder, [*cases.FUNCTIONS, "typed"])


@pytest.fixture(scope="module")
def from_format_6(release, folder):
    yield from _deploy_beside(release(6), folder, [*cases.FUNCTIONS, "typed"])


@pytest.fixture(scope="module")
def from_format_7(release, folder):
    yield from _deploy_beside(release(7), folder, [*cases.FUNCTIONS, "typed"])


@pytest.fixture(scope="module")
def from_format_8(release, folder):
    yield from _deploy_beside(release(8), folder, [*cases.FUNCTIONS, "typed"])


@pytest.fixture(scope="module")
def from_format_9(release, folder):
    yield from _deploy_beside(release(9), folder, [*cases.FUNCTIONS, "typed"])


@pytest.fixture(scope="module")
def from_format_10(release, folder):
    yield from _deploy_beside(release(10), folder, [*cases.FUNCTIONS, "typed"])


@pytest.fixture(scope="module")
def from_format_11(release, folder):
    yield from _deploy_beside(release(11), folder, [*cases.FUNCTIONS, "typed"])


@pytest.fixture(scope="module")
def from_format_12(release, folder):
    yield from _deploy_beside(release(12), folder, [*cases.FUNCTIONS, "typed"])


@pytest.fixture(scope="module")
def from_latest_release(release, folder):
    yield from _deploy_beside(release("latest"), folder, [*cases.FUNCTIONS, "typed"])


@pytest.fixture(params=name_fixtures(number for number in FORMATS if number >= 2))
def since_format_2(request):
    """For what format 1 did not store, such as the results of functions."""
    return request.getfixturevalue(request.param)


@pytest.fixture(params=name_fixtures(number for number in FORMATS if number >= 3))
def since_format_3(request):
    """For what was stored under ENCRYPTION_KEYS."""
    return request.getfixturevalue(request.param)


@pytest.fixture
def rolling(from_latest_release):
    """Only workers of the latest release serve beside new ones. Those of earlier formats just leave records."""
    return from_latest_release


def _deploy_beside(code, folder, functions, *, encrypts=True):
    """A rolling deployment: ``old`` has served before the migration, and keeps its connection."""
    with scratch_database(folder) as database:
        upgrade = _fill(code, database, folder, functions, encrypts=encrypts)
        with running(code, database, folder) as upgrade.old, running(ROOT, database, folder) as upgrade.new:
            upgrade.counts_before = upgrade.old.ask("counts")
            # No earlier request went to this endpoint, so the counts that were read stay as they are.
            assert upgrade.old.ask("post", **cases.request("warm-up", "/drf/impatient/"))["status"] == 201
            _migrate(upgrade)
            yield upgrade


@pytest.fixture(params=name_fixtures(FORMATS))
def upgrade(request):
    upgrade = request.getfixturevalue(request.param)
    said = len(upgrade.new.log.read_text())
    yield upgrade
    print(upgrade.new.log.read_text()[said:])


def _fill(code, database, folder, functions, *, encrypts):
    """Store the cases. The worker writes its counts when it ends."""
    with running(code, database, folder) as old:
        old.ask("install")
        for step, requests in (("run", cases.STALE_CLAIMS), ("authorise", cases.STOPPED_OPERATIONS)):
            for request in requests:
                assert old.ask("post_and_die", step=step, **request) == -signal.SIGKILL, old.log.read_text()
        assert old.ask("age_claims") == len(cases.STALE_CLAIMS + cases.STOPPED_OPERATIONS)
        answers = {request["key"]: old.ask("post", **request) for request in cases.SEALED + cases.DELIVERIES}
        if encrypts:
            with old.encrypting():
                answers |= {request["key"]: old.ask("post", **request) for request in cases.ENCRYPTED}
        for key, answer in answers.items():
            assert answer["status"] == (402 if "refusal" in key else 201), old.log.read_text()
        return SimpleNamespace(
            database=database,
            answers=answers,
            effects={key: old.ask("effects_of", key=key) for key in answers},
            results={name: old.ask("call", function=name, intent=name, amount=1) for name in functions},
            schema_before=old.ask("describe"),
        )


def _migrate(upgrade):
    upgrade.new.ask("migrate")
    upgrade.counts_after = upgrade.new.ask("counts")
