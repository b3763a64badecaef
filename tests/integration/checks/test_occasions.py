"""The checks judge by the command that runs them, however it was started."""

from contextlib import nullcontext

import pytest
from django.core.management import call_command, execute_from_command_line
from django.core.management.base import SystemCheckError

from django_idempotency.transactions.connecting import own_connection, replaced_connection
from example_project.demo.ports import reserve_port
from tests.support.processes.inside_command import run_inside

# The example project has operations, and nobody has swept the database of the tests: W050.
pytestmark = [pytest.mark.wide, pytest.mark.django_db]

CHECK = ("check", "--tag", "database", "--database", "default")


@pytest.mark.django_db(transaction=True)  # The command line closes the connections.
def test_call_command_judges_a_deployment_as_the_command_line_does(capsys):
    with pytest.raises(SystemExit):
        execute_from_command_line(["manage.py", *CHECK, "--deploy"])
    with pytest.raises(SystemCheckError, match="W050") as raised:
        call_command(*CHECK, "--deploy")
    assert str(raised.value).strip() == capsys.readouterr().err.strip()


@pytest.mark.parametrize("command", ["release", "test", "migrate_and_verify"])
def test_the_check_of_a_deployment_is_strict_inside_another_command(command):
    with pytest.raises(SystemCheckError, match="W050"):
        run_inside(command, call_command, *CHECK, deploy=True)


def test_a_plain_check_only_warns_whatever_the_arguments_of_the_process_are(monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", ["release.py", "check", "--deploy"])
    call_command(*CHECK)
    assert "W050" in capsys.readouterr().err


def test_the_check_that_the_test_runner_calls_expects_no_sweeper(capsys):
    run_inside("test", call_command, *CHECK)
    assert "W050" not in capsys.readouterr().err


def test_migrate_under_call_command_expects_no_sweeper(capsys):
    call_command("migrate", plan=True, skip_checks=False)
    assert "W050" not in capsys.readouterr().err


def test_the_tag_of_the_package_needs_no_database_unless_one_is_named():
    with own_connection("default") as down:
        down.settings_dict.update(HOST="127.0.0.1", PORT=reserve_port(), NAME="/no/such/database")
        with replaced_connection("default", lambda _: nullcontext(down)):
            call_command("check", "--tag", "idempotency")
            with pytest.raises(SystemCheckError, match="E030"):
                call_command("check", "--tag", "idempotency", "--database", "default")


def test_the_tag_of_databases_asks_them_all_as_django_does(capsys):
    call_command("check", "--tag", "database")
    assert "W050" in capsys.readouterr().err
