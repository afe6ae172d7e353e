from django.db import migrations, models

import vtrr_django.db.fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0017_slots"),
    ]

    operations = [
        migrations.CreateModel(
            name="JobStep",
            fields=[
                ("seq", models.BigAutoField(primary_key=True, serialize=False)),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                ("id", vtrr_django.db.fields.KeyField(max_length=64)),
                ("partition_key", vtrr_django.db.fields.KeyField(blank=True, max_length=255)),
                ("enqueued_at", vtrr_django.db.fields.InstantField()),
                ("updated_at", vtrr_django.db.fields.InstantField()),
                ("name", vtrr_django.db.fields.KeyField(max_length=255)),
                ("state", vtrr_django.db.fields.ExactTextField()),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "id", "name"), name="vtrr_step_id")
                ],
            },
        ),
        migrations.CreateModel(
            name="YieldClaim",
            fields=[
                ("seq", models.BigAutoField(primary_key=True, serialize=False)),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                ("id", vtrr_django.db.fields.KeyField(max_length=64)),
                ("partition_key", vtrr_django.db.fields.KeyField(blank=True, max_length=255)),
                ("enqueued_at", vtrr_django.db.fields.InstantField()),
                ("updated_at", vtrr_django.db.fields.InstantField()),
                (
                    "tag",
                    models.FloatField(help_text="The virtual time of the waiting job's tenant."),
                ),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "id"), name="vtrr_claim_id")
                ],
            },
        ),
    ]
