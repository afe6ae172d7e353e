"""Add tables for the members that a job has added, and for the requeues that hold a batch."""

from django.db import migrations, models

from vtrr_django.db import fields


class Migration(migrations.Migration):
    dependencies = [("vtrr_django", "0033_reopened_batches")]

    operations = [
        migrations.CreateModel(
            name="BatchAddition",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("batch", fields.KeyField(max_length=36)),
                ("queue", fields.KeyField(max_length=64)),
                ("job_id", fields.KeyField(max_length=64)),
                (
                    "calls",
                    fields.ExactTextField(
                        help_text="A hash of each call and the id that it returned, as JSON."
                    ),
                ),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["batch", "job_id"], name="vtrr_addition_job")],
            },
        ),
        migrations.CreateModel(
            name="BatchHold",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("batch", fields.KeyField(max_length=36)),
                (
                    "token",
                    fields.KeyField(help_text="Identifies the requeue.", max_length=32),
                ),
                ("until", fields.InstantField()),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["token", "until"], name="vtrr_hold_token")],
                "constraints": [
                    models.UniqueConstraint(fields=("batch", "token"), name="vtrr_hold_batch")
                ],
            },
        ),
    ]
