"""Index the claims that wait, while requests go on. After an interruption, it can be run again."""

from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.operations.base import Operation
from django.db.migrations.state import ProjectState

from django_idempotency.storage import backlog_indexes


class IndexBacklog(Operation):
    def state_forwards(self, app_label: str, state: ProjectState) -> None:
        """The models stay as they are."""

    def database_forwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        connection = schema_editor.connection
        if not self.allow_migrate_model(connection.alias, to_state.apps.get_model(app_label, "IdempotencyKey")):
            return
        if connection.vendor == "postgresql":
            backlog_indexes.add_on_postgresql(schema_editor)
        elif backlog_indexes.is_supported_mysql(connection):
            backlog_indexes.add_on_mysql(schema_editor)

    def database_backwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        connection = schema_editor.connection
        if not self.allow_migrate_model(connection.alias, to_state.apps.get_model(app_label, "IdempotencyKey")):
            return
        if connection.vendor == "postgresql":
            backlog_indexes.remove_on_postgresql(schema_editor)
        elif backlog_indexes.is_supported_mysql(connection):
            backlog_indexes.remove_on_mysql(schema_editor)

    def describe(self) -> str:
        return "Index the claims that wait for a sweeper or an answer"


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("django_idempotency", "0005_mysql")]

    operations = [IndexBacklog()]
