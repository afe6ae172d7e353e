"""Add the records of Redis queues. Workers can keep running."""

from typing import Any

from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections, migrations, models

from vtrr_django.db import fields


class CreateInDefault(migrations.CreateModel):
    """Also create a table in the default database if the routers would keep this app out of it."""

    def allow_migrate_model(self, connection_alias: Any, model: type[models.Model]) -> bool:
        connection = connections[connection_alias]
        public = getattr(settings, "PUBLIC_SCHEMA_NAME", "public")  # For django-tenants.
        is_default = (
            connection_alias == DEFAULT_DB_ALIAS
            and connection.vendor in ("sqlite", "postgresql", "mysql")
            and getattr(connection, "schema_name", public) == public
        )
        return is_default or super().allow_migrate_model(connection_alias, model)


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0029_task_pauses"),
    ]

    operations = [
        CreateInDefault(
            name="JobRecord",
            fields=[
                ("seq", models.BigAutoField(primary_key=True, serialize=False)),
                ("queue", fields.KeyField(max_length=64)),
                ("id", fields.KeyField(max_length=64)),
                (
                    "token",
                    fields.KeyField(
                        help_text="Tells the jobs apart that have had this id.", max_length=32
                    ),
                ),
                (
                    "slot",
                    fields.KeyField(
                        blank=True, help_text="The token, if the id may be taken.", max_length=32
                    ),
                ),
                ("msg_id", fields.KeyField(max_length=255, null=True)),
                ("partition_key", fields.KeyField(blank=True, max_length=255)),
                ("task_name", fields.KeyField(max_length=255)),
                ("store", fields.KeyField(help_text="The address of its Redis.", max_length=255)),
                ("stage", models.SmallIntegerField()),
                ("sender", models.SmallIntegerField()),
                ("size", models.IntegerField(help_text="The length of the payload.")),
                ("created_at", fields.InstantField()),
                ("details", fields.ExactTextField(help_text="The job's other fields, as JSON.")),
                ("payload", fields.ExactTextField()),
            ],
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["queue", "msg_id"], name="vtrr_record_msg_id"),
                    models.Index(
                        fields=["queue", "stage", "partition_key", "seq"], name="vtrr_record_order"
                    ),
                ],
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "id", "slot"), name="vtrr_record_id")
                ],
            },
        ),
        CreateInDefault(
            name="QueueRecord",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("queue", fields.KeyField(max_length=64)),
                (
                    "key",
                    fields.KeyField(help_text="A random value that Redis has too.", max_length=32),
                ),
                ("addresses", models.JSONField()),
                ("epoch", models.BigIntegerField()),
                ("stamp", models.BigIntegerField()),
                (
                    "silence",
                    models.FloatField(
                        help_text="The seconds that a worker may take to report a job."
                    ),
                ),
                (
                    "lost_at",
                    models.BigIntegerField(default=0, help_text="When the last loss was noticed."),
                ),
                (
                    "server",
                    fields.KeyField(
                        default="", help_text="The run_id of Redis at that time.", max_length=40
                    ),
                ),
                (
                    "leases_since",
                    models.BigIntegerField(
                        default=0, help_text="Since when leases are saved, or 0."
                    ),
                ),
                ("paused", models.BooleanField(default=False)),
                ("task_pauses", fields.ExactTextField(blank=True, default="")),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "key"), name="vtrr_record_queue")
                ],
            },
        ),
        CreateInDefault(
            name="TenantRecord",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("queue", fields.KeyField(max_length=64)),
                ("partition_key", fields.KeyField(blank=True, max_length=255)),
                ("key", fields.KeyField(max_length=32)),
                ("settings", models.JSONField()),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(
                        fields=("queue", "partition_key", "key"), name="vtrr_record_tenant"
                    )
                ],
            },
        ),
        CreateInDefault(
            name="LeaseRecord",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("queue", fields.KeyField(max_length=64)),
                ("token", fields.KeyField(max_length=64)),
                ("job_id", fields.KeyField(max_length=64)),
                ("expires", models.BigIntegerField()),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["queue", "token"], name="vtrr_record_lease")],
            },
        ),
    ]
