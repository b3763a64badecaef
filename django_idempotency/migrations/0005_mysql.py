"""Make the tables on MySQL compare and keep values exactly. On other databases this does nothing."""

from typing import Any

from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.operations.base import Operation
from django.db.migrations.state import ProjectState

# With the default collation, "alice" and "Alice" would be one caller. With utf8mb4_bin, "alice" and "alice " would.
_EXACT_TEXTS = "CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_0900_bin, ENGINE = InnoDB"
_FIRST_WITH_COLLATION = (8, 0, 17)

# MySQL's type JSON rounds long integers and some floats, so a resumed operation would get other values than it stored.
_EXACT_NUMBERS = "MODIFY parameters longtext NULL, MODIFY steps longtext NULL"

_CHANGES = (
    ("IdempotencyKey", _EXACT_TEXTS),
    ("IdempotencyKey", _EXACT_NUMBERS),
    ("OutcomeCount", _EXACT_TEXTS),
    ("OldestInFlight", _EXACT_TEXTS),
    ("StagedTask", _EXACT_TEXTS),
)


class MakeExactOnMySQL(Operation):
    def state_forwards(self, app_label: str, state: ProjectState) -> None:
        """The models stay as they are."""

    def database_forwards(
        self, app_label: str, schema_editor: Any, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        connection = schema_editor.connection
        if connection.vendor != "mysql" or connection.mysql_is_mariadb:
            return
        if connection.mysql_version < _FIRST_WITH_COLLATION:
            return  # Such a server holds no keys, but a project may have one for something else.
        for name, change in _CHANGES:
            model = to_state.apps.get_model(app_label, name)
            if self.allow_migrate_model(connection.alias, model):
                schema_editor.execute(f"ALTER TABLE {model._meta.db_table} {change}", params=None)  # noqa: SLF001

    def database_backwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        """The earlier migrations work with the changed tables too."""

    def describe(self) -> str:
        return "Keep texts and numbers exactly on MySQL"


class Migration(migrations.Migration):
    dependencies = [("django_idempotency", "0004_outbox")]

    operations = [MakeExactOnMySQL()]
