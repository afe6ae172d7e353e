from django.db import migrations, models

import vtrr_django.db.fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0012_schedules"),
    ]

    operations = [
        migrations.CreateModel(
            name="Batch",
            fields=[
                (
                    "id",
                    vtrr_django.db.fields.KeyField(
                        max_length=36, primary_key=True, serialize=False
                    ),
                ),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                (
                    "partition_key",
                    vtrr_django.db.fields.KeyField(blank=True, max_length=255),
                ),
                ("callback", vtrr_django.db.fields.KeyField(max_length=255, null=True)),
                (
                    "callback_job",
                    vtrr_django.db.fields.ExactTextField(
                        help_text="Its queue and its options, as JSON.", null=True
                    ),
                ),
                ("created_at", vtrr_django.db.fields.InstantField()),
                ("cancel_requested_at", vtrr_django.db.fields.InstantField(null=True)),
                ("finished_at", vtrr_django.db.fields.InstantField(null=True)),
            ],
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["queue", "finished_at"], name="vtrr_batch_finished"),
                    models.Index(
                        fields=["queue", "partition_key", "id"], name="vtrr_batch_partition"
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="BatchMember",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                ("job_id", vtrr_django.db.fields.KeyField(max_length=64)),
                ("batch", vtrr_django.db.fields.KeyField(max_length=36)),
                ("state", models.SmallIntegerField(default=0)),
            ],
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["batch", "state", "job_id"], name="vtrr_member_state")
                ],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("queue", "job_id", "batch"), name="vtrr_member_job"
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="JobProgress",
            fields=[
                ("seq", models.BigAutoField(primary_key=True, serialize=False)),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                ("id", vtrr_django.db.fields.KeyField(max_length=64)),
                (
                    "partition_key",
                    vtrr_django.db.fields.KeyField(blank=True, max_length=255),
                ),
                ("enqueued_at", vtrr_django.db.fields.InstantField()),
                ("updated_at", vtrr_django.db.fields.InstantField()),
                ("done", models.FloatField()),
                ("total", models.FloatField(null=True)),
                ("text", vtrr_django.db.fields.ExactTextField()),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["updated_at"], name="vtrr_progress_at")],
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "id"), name="vtrr_progress_id")
                ],
            },
        ),
        migrations.CreateModel(
            name="StopRequest",
            fields=[
                ("seq", models.BigAutoField(primary_key=True, serialize=False)),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                ("id", vtrr_django.db.fields.KeyField(max_length=64)),
                (
                    "partition_key",
                    vtrr_django.db.fields.KeyField(blank=True, max_length=255),
                ),
                ("enqueued_at", vtrr_django.db.fields.InstantField()),
                ("updated_at", vtrr_django.db.fields.InstantField()),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "id"), name="vtrr_stop_id")
                ],
            },
        ),
    ]
