from typing import Any

from django.db import migrations


def stage_unsent_receipts(apps: Any, schema_editor: Any) -> None:
    from django_idempotency.outbox import stage

    from ..tasks import receipt

    for job in apps.get_model("payments", "StagedJob").objects.using(schema_editor.connection.alias):
        stage(receipt, **job.arguments)


class Migration(migrations.Migration):
    dependencies = [("payments", "0003_account_version")]

    operations = [
        migrations.RunPython(stage_unsent_receipts, migrations.RunPython.noop, hints={"model_name": "stagedjob"}),
        migrations.DeleteModel("StagedJob"),
    ]
