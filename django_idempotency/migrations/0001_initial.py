from django.db import migrations, models

from ._initial import CreateExactTable, CreateKeyTable


class Migration(migrations.Migration):
    initial = True

    dependencies = []

    operations = [
        CreateKeyTable(
            name="IdempotencyKey",
            fields=[
                ("id", models.UUIDField(editable=False, primary_key=True, serialize=False)),
                ("state", models.CharField(max_length=16, verbose_name="state")),
                ("scope", models.TextField(verbose_name="scope")),
                ("key", models.CharField(max_length=255, verbose_name="key")),
                ("fingerprint", models.BinaryField(verbose_name="fingerprint")),
                ("fingerprint_scheme", models.SmallIntegerField(verbose_name="fingerprint scheme")),
                ("mode", models.CharField(max_length=16, verbose_name="mode")),
                ("owner_token", models.UUIDField(verbose_name="owner token")),
                ("attempts", models.SmallIntegerField(default=1, verbose_name="attempts")),
                ("claimed_at", models.DateTimeField(verbose_name="claimed at")),
                ("lease_expires_at", models.DateTimeField(null=True, verbose_name="lease expires at")),
                ("sealed_at", models.DateTimeField(null=True, verbose_name="sealed at")),
                ("expires_at", models.DateTimeField(null=True, verbose_name="expires at")),
                ("response_status", models.SmallIntegerField(null=True, verbose_name="response status")),
                ("response_headers", models.JSONField(null=True, verbose_name="response headers")),
                ("response_body", models.BinaryField(null=True, verbose_name="response body")),
                ("operation", models.CharField(max_length=255, null=True, verbose_name="operation")),
                ("parameters", models.JSONField(null=True, verbose_name="parameters")),
                ("steps", models.JSONField(null=True, verbose_name="steps")),
                ("recovery_point", models.CharField(max_length=255, null=True, verbose_name="recovery point")),
                ("held_reason", models.TextField(null=True, verbose_name="held because")),
                ("held_at", models.DateTimeField(null=True, verbose_name="held since")),
                ("sweeps", models.SmallIntegerField(default=0, verbose_name="sweeps")),
                ("sweep_after", models.DateTimeField(null=True, verbose_name="sweep after")),
                ("stale_after", models.FloatField(null=True, verbose_name="stale after")),
            ],
            options={
                "verbose_name": "idempotency key",
                "verbose_name_plural": "idempotency keys",
                "db_table": "idempotency_key",
                "permissions": [
                    ("release_idempotencykey", "Can release a key that may have had an effect"),
                    ("resolve_idempotencykey", "Can record the outcome of a claim"),
                    ("view_body_idempotencykey", "Can read the bodies of answers"),
                ],
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(
                                ("lease_expires_at__isnull", False),
                                ("response_status__isnull", True),
                                ("sealed_at__isnull", True),
                                ("state", "in_flight"),
                            ),
                            models.Q(
                                ("expires_at__isnull", False),
                                ("lease_expires_at__isnull", True),
                                ("response_status__isnull", False),
                                ("sealed_at__isnull", False),
                                ("state", "sealed"),
                            ),
                            _connector="OR",
                        ),
                        name="idempotency_key_state",
                    )
                ],
            },
        ),
        CreateExactTable(
            name="OutcomeCount",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "minute", "endpoint", "outcome", blank=True, editable=False, primary_key=True, serialize=False
                    ),
                ),
                ("minute", models.DateTimeField()),
                ("endpoint", models.CharField(max_length=255)),
                ("outcome", models.CharField(max_length=32)),
                ("n", models.BigIntegerField()),
            ],
            options={
                "db_table": "idempotency_outcome_count",
                "default_permissions": (),
            },
        ),
        CreateExactTable(
            name="OldestInFlight",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "minute", "endpoint", blank=True, editable=False, primary_key=True, serialize=False
                    ),
                ),
                ("minute", models.DateTimeField()),
                ("endpoint", models.CharField(max_length=255)),
                ("seconds", models.BigIntegerField()),
            ],
            options={
                "db_table": "idempotency_oldest_in_flight",
                "default_permissions": (),
            },
        ),
    ]
