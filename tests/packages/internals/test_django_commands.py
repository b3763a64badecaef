from django_idempotency.internals.django.commands import find_running_commands
from tests.support.processes.inside_command import run_inside


def test_the_running_commands_are_found_innermost_first_with_their_options():
    inner, outer = run_inside("release", run_inside, "audit", find_running_commands)
    assert (inner.name, outer.name) == ("audit", "release")
    assert inner.options["verbosity"] == 1
    assert find_running_commands() == []
