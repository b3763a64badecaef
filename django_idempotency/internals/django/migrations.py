"""Django documents no way to run code around all the statements of one migration."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial

from django.db import migrations
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.schema import BaseDatabaseSchemaEditor as Editor
from django.db.migrations.state import ProjectState


class EnclosedMigration(migrations.Migration):
    """A migration whose statements run in the block ``enclose``, in both directions."""

    def enclose(self, connection: BaseDatabaseWrapper) -> AbstractContextManager[None]:
        raise NotImplementedError

    def apply(self, project_state: ProjectState, schema_editor: Editor, collect_sql: bool = False) -> ProjectState:
        return self._run(partial(super().apply, project_state, schema_editor, collect_sql), schema_editor)

    def unapply(self, project_state: ProjectState, schema_editor: Editor, collect_sql: bool = False) -> ProjectState:
        return self._run(partial(super().unapply, project_state, schema_editor, collect_sql), schema_editor)

    def _run(self, operations: Callable[[], ProjectState], editor: Editor) -> ProjectState:
        if editor.collect_sql:  # sqlmigrate only prints the statements.
            return operations()
        with self.enclose(editor.connection):
            state = operations()
            while editor.deferred_sql:  # Django would send these, such as CREATE INDEX, only after the block.
                editor.execute(editor.deferred_sql.pop(0), None)
        return state
