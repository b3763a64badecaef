"""Add functions on PostgreSQL. Those of 0001 stay, because workers of format 2 call them."""

from typing import Any

from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState
from django.db.models import Model

from ._initial import read_script

FUNCTIONS = ("limit_silence_v2", "record_v2", "claim_v2")


class CreateFunctions(migrations.RunSQL):
    """``RunSQL`` for PostgreSQL alone. Unlike ``RunPython``, it shows in ``sqlmigrate``."""

    def database_forwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        self._execute(self.sql, schema_editor, to_state.apps.get_model(app_label, "IdempotencyKey"))

    def database_backwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        self._execute(self.reverse_sql, schema_editor, from_state.apps.get_model(app_label, "IdempotencyKey"))

    def _execute(self, statements: Any, schema_editor: BaseDatabaseSchemaEditor, keys: type[Model]) -> None:
        connection = schema_editor.connection
        if connection.vendor == "postgresql" and self.allow_migrate_model(connection.alias, keys):
            for statement in statements:
                # The editor of django-multitenant would cut the body of a function at each semicolon.
                BaseDatabaseSchemaEditor.execute(schema_editor, statement, params=None)


class Migration(migrations.Migration):
    dependencies = [("django_idempotency", "0002_convert_format_1")]

    operations = [
        CreateFunctions(
            [read_script(name) for name in FUNCTIONS], [f"DROP FUNCTION idempotency_{name}" for name in FUNCTIONS]
        )
    ]
