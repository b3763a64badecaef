import pytest

from . import fence


@pytest.mark.parametrize(
    "code",
    [
        "request._body",
        "request._body = b''",
        "connection.needs_rollback",
        "getattr(connection, 'run_on_commit')",
        "vars(request).pop('_post')",
        "f'{request._body}'",
        "from django.test.utils import _TestState",
        "import psycopg._queries",
        "class Mine(Theirs): size = lambda self: self._pos",
        "self._body = request._body",
        "sys._getframe(1)",
        "inspect.stack()",
        "from inspect import stack",
        "error.__traceback__.tb_frame",
        "from inspect import getsource as read",
        "view.__closure__",
    ],
)
def test_the_fence_fails_for_a_use_until_it_moves_into_internals(tmp_path, capsys, code):
    module = tmp_path / "views.py"
    module.write_text(code)
    assert fence.main([], tmp_path) == 1
    assert "views.py:1: " in capsys.readouterr().out

    (tmp_path / "internals").mkdir()
    module.rename(tmp_path / "internals" / "views.py")
    assert fence.main([], tmp_path) == 0


@pytest.mark.parametrize(
    "code",
    [
        "model._meta, row._state.db, model._base_manager",
        "self._count = 1; print(self._count)",
        "class Mine: __slots__ = ('_count',)",
        "from ._initial import tables",
        "f'{table}_pkey'",
        "'Django sets needs_rollback.'  # request._body",
    ],
)
def test_the_fence_passes_documented_names_own_names_and_prose(tmp_path, code):
    (tmp_path / "views.py").write_text(code)
    assert fence.main([], tmp_path) == 0
