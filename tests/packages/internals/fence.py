"""Fail if the package uses an undocumented name of another package, or a stack frame, outside internals/.

    python -m tests.packages.internals.fence [FILE_OR_FOLDER ...]

It reads the syntax, and knows no types. A name with a leading underscore is foreign unless the package defines it.
An undocumented name without one is only found if it is listed here, so add each that internals/ begins to use.

A few such names are used directly, such as ``in_atomic_block``, ``wrap_database_errors``, Django's ``on_commit`` tuples
and Prometheus's ``ValueClass``.
"""

import ast
import re
import sys
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[3] / "django_idempotency"

DOCUMENTED = {"_meta", "_state", "_base_manager", "_default_manager", "_asdict", "_fields", "_exit", "_replace"}
"""Of Django's models, of named tuples, and of os."""

EXEMPT = {
    # Their whole subject is the stream of Django's request.
    "http/bodies/lengths.py": {"_body", "_pos", "_stream"},
    "http/bodies/streams.py": {"_body", "_file", "_read_started", "_stream"},
    # Nothing public says whether a FieldFile is saved, and core/ may not import internals/.
    "core/values/codec.py": {"_committed"},
}

_LISTS = {
    "is an undocumented name of Django": """
        atomic_blocks chunked_cursor close_at closed_in_transaction commit_on_exit deferred_sql errors_occurred
        execute_wrappers force_debug_cursor init_connection_state load_middleware make_view_atomic needs_rollback
        rollback_exc run_and_clear_commit_hooks run_on_commit sanitize_file_name savepoint_ids""",
    "is an undocumented name of asgiref": "main_event_loop task_context threadlocal",
    "is an undocumented name of Celery": "add_around signature_from_request",
    "is an undocumented name of Django Ninja": "OPERATION_ENDPOINT_KEY auth_callbacks",
    "is an undocumented name of the REST framework": "OperandHolder op1_class op2_class operator_class",
    "is an undocumented name of django-tenants": "search_path_set_schemas",
    "reads a stack frame": """
        clear_frames cr_frame currentframe extract_stack f_back f_code f_globals f_locals getinnerframes getouterframes
        gi_frame inspect.stack inspect.trace tb_frame walk_stack walk_tb""",
    "reads source text": "findsource getsource getsourcelines linecache",
    "looks into a function": "__closure__ __globals__ co_consts co_freevars co_names getclosurevars",
}
LISTED = {name: why for why, names in _LISTS.items() for name in names.split()}


def find_breaches(package):
    """Yield the file, the line and a message for each use outside the folder internals/ of ``package``."""
    trees = {path: ast.parse(path.read_bytes()) for path in sorted(package.rglob("*.py"))}
    for path, line, name in find_foreign_names(trees):
        exempt = EXEMPT.get(path.relative_to(package).as_posix(), ())
        if not path.is_relative_to(package / "internals") and name not in exempt:
            yield path, line, f"{name} {LISTED.get(name, 'is a private name of another package')}"


def find_foreign_names(trees):
    """Yield the file, the line and the name of each use, also within internals/."""
    inheritable = {name for tree in trees.values() for name in (*_declared(tree), *_assigned(tree))}
    for path, tree in trees.items():
        own = set(_declared(tree))
        for line, name, is_of_self in sorted(set(_uses(tree))):
            if name in LISTED or (_is_private(name) and name not in (inheritable if is_of_self else own)):
                yield path, line, name


def _is_private(name):
    return re.fullmatch(r"_[A-Za-z]\w+", name) and name not in DOCUMENTED and "idempotency" not in name


def _is_self(node):
    return ast.unparse(node) in ("self", "cls", "super()")


def _assigned(tree):
    """Yield the attributes that the objects of a module give themselves."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and _is_self(node.value):
            yield node.attr


def _declared(tree):
    """Yield the names in the bodies of a module's classes."""
    for node in ast.walk(tree):
        for statement in node.body if isinstance(node, ast.ClassDef) else ():
            match statement:
                case ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                    yield name
                case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                    yield name


def _uses(node):  # noqa: C901 - a flat table of cases
    """Yield the line and the name of each use, and whether an object asks itself for it."""
    inner = ast.iter_child_nodes(node)
    match node:
        case ast.Attribute(ast.Name(owner), name) if f"{owner}.{name}" in LISTED:
            yield node.lineno, f"{owner}.{name}", False
        case ast.Attribute(owner, name):
            yield node.lineno, name, _is_self(owner)
        case ast.Constant(str(name)):  # for getattr() or vars()
            yield node.lineno, name, False
        case ast.Import(names) | ast.ImportFrom(_, names, 0):
            for each in names:
                path = f"{getattr(node, 'module', '')}.{each.name}"
                if not path.lstrip(".").startswith(PACKAGE.name):
                    yield from ((node.lineno, name, False) for name in (path, *path.split(".")))
        case ast.JoinedStr(parts):
            inner = [part for part in parts if not isinstance(part, ast.Constant)]
        case ast.Call(ast.Attribute(text, "endswith" | "removesuffix"), [ast.Constant()]):
            inner = [text]
        case ast.Assign([ast.Name("__slots__")]) | ast.Call(ast.Name("TypeVar" | "ParamSpec")):
            inner = []
    for child in inner:
        yield from _uses(child)


def main(paths, package=PACKAGE):
    wanted = [Path(each).resolve(strict=True) for each in paths] or [package]
    breaches = [each for each in find_breaches(package) if any(map(each[0].is_relative_to, wanted))]
    for path, line, message in breaches:
        print(f"{path.relative_to(package.parent)}:{line}: {message}")
    if breaches:
        print("Use a public name, or a function in internals/ with a reason, and a test in tests/packages/internals.")
    return int(bool(breaches))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
