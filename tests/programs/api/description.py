"""``python -m tests.programs.api.description PROJECT DOCS``: print the public API of one version as JSON."""

import json
import sys
from pathlib import Path

import django
from django.conf import settings

from tests.programs.api import interfaces, names

_BY_NAME = ("positional_or_keyword", "keyword_only")


def main(project, docs):
    sys.path.insert(0, str(project))
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        IDEMPOTENCY={"COUNTS": False, "PROMETHEUS": True},
        INSTALLED_APPS=[*(f"django.contrib.{app}" for app in ("admin", "auth", "contenttypes")), names.PACKAGE],
    )
    django.setup()
    assert Path(sys.modules[names.PACKAGE].__file__).is_relative_to(project), "Another version was imported."
    documented = dict(names.find_documented(docs))
    facts = list(names.describe_names(documented))
    for describe in interfaces.DESCRIBERS:
        found = list(describe())
        assert found, f"{describe.__name__} finds nothing in {project}."
        facts += found
    signatures = dict(names.describe_signatures(documented | interfaces.find_tasks() | interfaces.find_tags()))
    # griffe lets **fields stand in for an argument that is gone, but the decorators refuse what is no field.
    for path, parameters in signatures.items():
        facts += [f"{path} takes {name}" for name, kind, _ in parameters if kind in _BY_NAME]
    print(json.dumps({"facts": sorted(set(facts)), "signatures": signatures}, indent=1))


if __name__ == "__main__":
    main(*(Path(each).resolve() for each in sys.argv[1:]))
