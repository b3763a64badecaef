"""Let a task name the caller and the endpoint of its request. Formats up to 10 leave the column empty."""

from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState

from ._waiting import ImpatientMigration

_ADD_ON_MARIADB = (
    "ALTER TABLE idempotency_staged_task ADD COLUMN scope longtext CHARACTER SET utf8mb4 COLLATE utf8mb4_nopad_bin NULL"
)


class AddExactScope(migrations.AddField):
    """On MariaDB, this table has the database's defaults. They may refuse a caller, or take ``ann`` for ``Ann``."""

    def database_forwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        connection = schema_editor.connection
        if not getattr(connection, "mysql_is_mariadb", False):
            super().database_forwards(app_label, schema_editor, from_state, to_state)
        elif self.allow_migrate_model(connection.alias, to_state.apps.get_model(app_label, self.model_name)):
            schema_editor.execute(_ADD_ON_MARIADB, params=None)


class Migration(ImpatientMigration):
    dependencies = [("django_idempotency", "0010_task_record")]

    operations = [AddExactScope("StagedTask", "scope", models.TextField(null=True))]
