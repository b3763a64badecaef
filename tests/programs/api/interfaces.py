"""What projects rely on without importing it. Each fact is a sentence that must stay true.

The package is imported inside the functions, after the version has been chosen.
"""

import sys
from functools import partial
from importlib import import_module
from inspect import signature, unwrap
from io import StringIO

from celery import current_app
from django.apps import apps
from django.contrib import admin
from django.core.management import call_command, get_commands, load_command_class
from django.http import HttpResponse
from django.template.backends.django import get_installed_libraries
from django.test import RequestFactory

from tests.programs.api.names import PACKAGE, is_ours, show


def describe_settings():
    for name, setting in _find_table(dict, "SETTINGS").items():
        yield f"setting {name} exists, with the default {show(setting.default)}"


def describe_problems():
    for error, status in _find_table(dict, "STATUSES").items():
        yield f"problem {error.slug} has the status {status:d}"


def describe_failpoints():
    for point in _find_table(tuple, "POINTS"):
        yield f"failpoint {point} exists"


def _find_table(kind, *names):
    """Return an internal table, whichever module has it. If one is renamed, pass both names."""
    modules = [vars(module) for path, module in sys.modules.items() if path.startswith(f"{PACKAGE}.")]
    found = [module.get(name) for module in modules for name in names]
    tables = {id(each): each for each in found if isinstance(each, kind)}
    assert len(tables) == 1, f"The package has {len(tables)} tables named {' or '.join(names)}, instead of one."
    return tables.popitem()[1]


def describe_commands():
    for name, app in get_commands().items():
        if app == PACKAGE:
            yield from _describe_parser(f"command {name}", load_command_class(app, name).create_parser("", name))


def _describe_parser(command, parser):
    actions = parser._actions  # argparse has no public way to list them.
    positional = [each for each in actions if not each.option_strings]
    # An argument that becomes optional breaks no caller, so it only adds facts.
    required = {each.dest for each in actions if each.required}
    for given in (required, required | {each.dest for each in positional}):
        yield f"{command} requires no more than {sorted(given)}"
    for action in actions:
        for flag in action.option_strings or [f"argument {positional.index(action) + 1}"]:
            # call_command() takes an option under its dest too.
            for nargs in (None, "?") if action.nargs == "?" else (action.nargs,):
                yield f"{command} takes {flag} (dest={action.dest}, nargs={nargs}, default={show(action.default)})"
            yield from (f"{command} takes {choice} for {flag}" for choice in action.choices or ())
        if isinstance(action.choices, dict):
            for name, subparser in action.choices.items():
                yield from _describe_parser(f"{command} {name}", subparser)


def describe_monitoring():
    """Send a request: only then do the signal and the metrics show their arguments and labels."""
    from django_idempotency.http import idempotent_view
    from django_idempotency.monitoring.prometheus import registry
    from django_idempotency.signals import counted

    sent = []
    counted.connect(lambda signal, **arguments: sent.append(arguments), weak=False)
    call_command("migrate", stdout=StringIO())
    view = idempotent_view(_create)
    view(RequestFactory().post("/"))
    yield from (f"signal counted has the argument {name}" for name in sent[0])
    counted.send(**sent[0] | {"age": 1.0})
    for metric in registry().collect():
        if metric.name.startswith(PACKAGE):
            yield f"metric {metric.name} is a {metric.type}"
            yield from (f"metric {each.name} has the label {label}" for each in metric.samples for label in each.labels)


def _create(request):
    return HttpResponse(status=201)


def describe_admin_routes():
    for mount in admin.site.get_urls():
        if str(mount.pattern).startswith(f"{PACKAGE}/"):
            yield from (
                f"admin route {mount.pattern}{each.pattern} is named {each.name}" for each in mount.url_patterns
            )


def describe_model():
    for field in apps.get_model(PACKAGE, "IdempotencyKey")._meta.get_fields():
        yield f"model IdempotencyKey has the field {field.name}"


DESCRIBERS = (
    describe_admin_routes,
    describe_commands,
    describe_failpoints,
    describe_model,
    describe_monitoring,
    describe_problems,
    describe_settings,
)


def find_tasks():
    import_module(f"{PACKAGE}.tasks")
    return {f"task {name}": task.run for name, task in current_app.tasks.items() if is_ours(task)}


def _without_context(tag):
    """Django passes the context, and a template does not."""
    return partial(unwrap(tag), None) if "context" in signature(tag).parameters else tag


def find_tags():
    return {
        f"template tag {library}.{name}": _without_context(tag)
        for library, module in get_installed_libraries().items()
        if module.startswith(f"{PACKAGE}.")
        for name, tag in import_module(module).register.tags.items()
    }
