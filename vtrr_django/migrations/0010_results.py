from django.db import migrations, models

import vtrr_django.db.fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0009_bulk_action"),
    ]

    operations = [
        migrations.AddField(
            model_name="failedjob",
            name="attempts",
            field=vtrr_django.db.fields.ExactTextField(
                blank=True, help_text="The log of earlier attempts.", null=True
            ),
        ),
        migrations.AddField(
            model_name="job",
            name="attempts",
            field=vtrr_django.db.fields.ExactTextField(
                blank=True, help_text="The log of earlier attempts.", null=True
            ),
        ),
        migrations.CreateModel(
            name="JobResult",
            fields=[
                ("seq", models.BigAutoField(primary_key=True, serialize=False)),
                ("id", vtrr_django.db.fields.KeyField(max_length=64)),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                (
                    "partition_key",
                    vtrr_django.db.fields.KeyField(blank=True, max_length=255),
                ),
                ("task_name", vtrr_django.db.fields.KeyField(max_length=255)),
                ("payload", vtrr_django.db.fields.ExactTextField()),
                ("weight", models.IntegerField(default=1)),
                ("delivery_count", models.IntegerField(default=0)),
                ("timeouts", models.IntegerField(default=0)),
                (
                    "msg_id",
                    vtrr_django.db.fields.KeyField(blank=True, max_length=255, null=True),
                ),
                (
                    "parent_id",
                    vtrr_django.db.fields.KeyField(blank=True, max_length=64, null=True),
                ),
                ("priority", models.SmallIntegerField(default=0)),
                ("worker_id", vtrr_django.db.fields.KeyField(blank=True, max_length=255)),
                ("created_at", models.DateTimeField()),
                ("ready_at", models.DateTimeField(help_text="When the job last became ready.")),
                ("claimed_at", models.DateTimeField(blank=True, null=True)),
                ("runtime", models.FloatField(blank=True, help_text="Seconds.", null=True)),
                ("completed_at", models.DateTimeField()),
                (
                    "result",
                    vtrr_django.db.fields.ExactTextField(help_text="The return value, as JSON."),
                ),
                (
                    "attempts",
                    vtrr_django.db.fields.ExactTextField(
                        blank=True, help_text="The log of earlier attempts.", null=True
                    ),
                ),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["queue", "completed_at"], name="vtrr_result_at")],
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "id"), name="vtrr_result_id")
                ],
            },
        ),
    ]
