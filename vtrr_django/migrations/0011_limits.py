from django.db import migrations, models

import vtrr_django.db.fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0010_results"),
    ]

    operations = [
        migrations.CreateModel(
            name="RateBucket",
            fields=[
                (
                    "name",
                    vtrr_django.db.fields.KeyField(
                        max_length=70, primary_key=True, serialize=False
                    ),
                ),
                ("state", vtrr_django.db.fields.ExactTextField(help_text="JSON.")),
            ],
            options={
                "default_permissions": (),
            },
        ),
        migrations.AddField(
            model_name="partition",
            name="blocked_until",
            field=vtrr_django.db.fields.InstantField(
                blank=True, help_text="When to check its rate again.", null=True
            ),
        ),
        migrations.AddField(
            model_name="partition",
            name="declared_limit",
            field=models.IntegerField(blank=True, help_text="From PARTITION_LIMIT.", null=True),
        ),
        migrations.AddField(
            model_name="partition",
            name="declared_rate",
            field=vtrr_django.db.fields.KeyField(
                blank=True, help_text="From PARTITION_RATE.", max_length=64, null=True
            ),
        ),
        migrations.AddField(
            model_name="partition",
            name="empty_at",
            field=vtrr_django.db.fields.InstantField(
                blank=True, help_text="The rate's token bucket.", null=True
            ),
        ),
        migrations.AddField(
            model_name="partition",
            name="rate",
            field=vtrr_django.db.fields.KeyField(blank=True, max_length=64, null=True),
        ),
        migrations.AddField(
            model_name="partition",
            name="throttled_until",
            field=vtrr_django.db.fields.InstantField(blank=True, null=True),
        ),
        migrations.AddField(
            model_name="queuestate",
            name="throttled_until",
            field=vtrr_django.db.fields.InstantField(blank=True, null=True),
        ),
        migrations.AddIndex(
            model_name="partition",
            index=models.Index(fields=["queue", "blocked_until"], name="vtrr_partition_blocked"),
        ),
    ]
