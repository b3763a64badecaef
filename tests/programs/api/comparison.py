"""Compare the public API of two versions of the package."""

import json
import subprocess
import sys

import griffe

from tests.support.repository.releases import ROOT


def describe(project, docs):
    """Each version needs a process of its own, since both have the same modules."""
    command = [sys.executable, "-m", "tests.programs.api.description", project, docs]
    return json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout)


def find_breaks(old, new):
    """Facts may only be added. For signatures, griffe knows which changes break a caller."""
    breaks = [f"no longer true: {fact}" for fact in sorted(set(old["facts"]) - set(new["facts"]))]
    for name, parameters in old["signatures"].items():
        if name not in new["signatures"]:
            breaks.append(f"{name}: cannot be called any more")
            continue
        changes = griffe.find_breaking_changes(_as_module(parameters), _as_module(new["signatures"][name]))
        breaks += [f"{name}({(each.old_value or each.new_value).name}): {each.kind.value}" for each in changes]
    return breaks


def _as_module(parameters):
    # Not griffe.load(): the source does not show what Celery registers, or the values behind the names of defaults.
    converted = (
        griffe.Parameter(name, kind=griffe.ParameterKind[kind], default=default) for name, kind, default in parameters
    )
    module = griffe.Module("api")
    module.set_member("function", griffe.Function("function", parameters=griffe.Parameters(*converted)))
    return module
