from django.db import migrations, models

import vtrr_django.db.fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0020_tenant_history"),
    ]

    operations = [
        migrations.CreateModel(
            name="LockRequest",
            fields=[
                ("seq", models.BigAutoField(primary_key=True, serialize=False)),
                ("queue", vtrr_django.db.fields.KeyField(max_length=64)),
                ("id", vtrr_django.db.fields.KeyField(max_length=64)),
                ("partition_key", vtrr_django.db.fields.KeyField(blank=True, max_length=255)),
                (
                    "digest",
                    vtrr_django.db.fields.KeyField(
                        help_text="A hash of the tenant and the lock's name.", max_length=32
                    ),
                ),
                ("lock_limit", models.SmallIntegerField()),
                ("ordered", models.BooleanField()),
                ("stage", models.SmallIntegerField()),
                (
                    "permit",
                    vtrr_django.db.fields.KeyField(
                        help_text="The digest, a slash and a number.", max_length=40, null=True
                    ),
                ),
                (
                    "token",
                    vtrr_django.db.fields.KeyField(
                        blank=True, help_text="The last lease that started the job.", max_length=64
                    ),
                ),
                (
                    "due_at",
                    vtrr_django.db.fields.InstantField(
                        help_text="When a delayed job is due. It is 0 for the others."
                    ),
                ),
                (
                    "changed_at",
                    vtrr_django.db.fields.InstantField(
                        help_text="When the request was made or granted."
                    ),
                ),
            ],
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(
                        fields=["digest", "stage", "due_at", "seq"], name="vtrr_lock_order"
                    ),
                    models.Index(fields=["queue", "id"], name="vtrr_lock_job"),
                    models.Index(fields=["queue", "stage", "digest"], name="vtrr_lock_stage"),
                ],
                "constraints": [
                    models.UniqueConstraint(fields=("permit",), name="vtrr_lock_permit")
                ],
            },
        ),
    ]
