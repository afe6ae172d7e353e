from django.db import migrations, models

import vtrr_django.db.fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0011_limits"),
    ]

    operations = [
        migrations.CreateModel(
            name="ScheduleState",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                ("name", vtrr_django.db.fields.KeyField(max_length=255)),
                ("version", models.BigIntegerField(default=0)),
                ("timing", vtrr_django.db.fields.ExactTextField()),
                ("zones", models.JSONField(null=True)),
                ("active_since", vtrr_django.db.fields.InstantField(null=True)),
                ("requested_at", vtrr_django.db.fields.InstantField(null=True)),
                ("handled_until", vtrr_django.db.fields.InstantField()),
                ("last_run_at", vtrr_django.db.fields.InstantField(null=True)),
                ("run_until", vtrr_django.db.fields.InstantField(null=True)),
                ("position", vtrr_django.db.fields.KeyField(default="", max_length=32)),
                ("claimed_until", vtrr_django.db.fields.InstantField(null=True)),
                (
                    "error_class",
                    vtrr_django.db.fields.KeyField(default="", max_length=255),
                ),
                ("reason", vtrr_django.db.fields.ExactTextField(default="")),
                ("retry_at", vtrr_django.db.fields.InstantField(null=True)),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "name"), name="vtrr_schedule_name")
                ],
            },
        ),
    ]
