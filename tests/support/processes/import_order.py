"""Print each import that can fail if another thread imports at the same time. Run it in a process of its own.

    python -m tests.support.processes.import_order MODULES [APP ...]

MODULES is a list with commas. Without apps, Django is not set up. The output is JSON.

Python locks a module first, and its package second. An ``__init__.py`` that imports its own modules takes these locks
in the opposite order. So an import must begin such a package before any module in it. This program imports each module
in a fresh copy of the package, and reads that order from Python's audit events.
"""

import json
import re
import sys
from importlib.util import find_spec
from pathlib import Path

import django
from django.conf import settings

ROOT = "django_idempotency"
FOLDER = Path(find_spec(ROOT).origin).parent


def imports_own_modules(package):
    source = FOLDER.joinpath(*package.split(".")[1:], "__init__.py").read_text(encoding="utf-8")
    return re.search(r"^from \.[\w ]", source, re.MULTILINE)


def use(name):
    module = __import__(name, fromlist=["*"])  # import_module() causes no audit event.
    for exported in getattr(module, "__all__", ()):
        getattr(module, exported)


def forget(names):
    for name in names:
        sys.modules.pop(name, None)
        package, _, attribute = name.rpartition(".")
        if package in sys.modules:
            vars(sys.modules[package]).pop(attribute, None)


def find_early_modules(begun):
    """Yield each module whose import has begun before that of a package which imports its own modules."""
    for position, name in enumerate(begun):
        package = name.rpartition(".")[0]
        is_early = package in begun and begun.index(package) > position
        if package.startswith(f"{ROOT}.") and is_early and imports_own_modules(package):
            yield name


def main(modules, *apps):
    if apps:
        settings.configure(INSTALLED_APPS=apps)
        django.setup()
    begun = []
    sys.addaudithook(lambda event, arguments: event == "import" and begun.append(arguments[0]))
    loaded = set(sys.modules)
    early, failed = [], {}
    for module in modules.split(","):
        begun.clear()
        try:
            use(module)
        except Exception as error:  # noqa: BLE001 - the test judges it
            failed[module] = type(error).__name__
        early += [f"{module}: {name}" for name in find_early_modules(begun)]
        forget([name for name in sys.modules.keys() - loaded if name.startswith(ROOT)])
    return {"early": early, "failed": failed}


if __name__ == "__main__":
    print(json.dumps(main(*sys.argv[1:])))
