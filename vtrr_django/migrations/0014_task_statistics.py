from django.db import migrations, models

import vtrr_django.db.fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0013_batches_and_progress"),
    ]

    operations = [
        migrations.AddField(
            model_name="partitionsample",
            name="finishes",
            field=models.CharField(
                db_default="", help_text="Finished jobs per ten seconds.", max_length=500
            ),
        ),
        migrations.AddField(
            model_name="partitionsample",
            name="retried",
            field=models.IntegerField(db_default=0),
        ),
        migrations.CreateModel(
            name="TaskSample",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                ("task_name", vtrr_django.db.fields.KeyField(max_length=255)),
                ("at", vtrr_django.db.fields.InstantField()),
                ("completed", models.BigIntegerField(default=0)),
                ("failed", models.BigIntegerField(default=0)),
                ("retried", models.BigIntegerField(default=0)),
                ("runs", models.TextField(blank=True, help_text="Histogram of run times.")),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(
                        fields=("queue", "at", "task_name"), name="vtrr_task_sample_at"
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="TaskTotals",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                ("task_name", vtrr_django.db.fields.KeyField(max_length=255)),
                ("at", vtrr_django.db.fields.InstantField()),
                ("completed", models.BigIntegerField(default=0)),
                ("failed", models.BigIntegerField(default=0)),
                ("retried", models.BigIntegerField(default=0)),
                ("runs", models.TextField(blank=True, help_text="Histogram of run times.")),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "task_name"), name="vtrr_task_name")
                ],
            },
        ),
    ]
