"""Record the Redis databases that queues use."""

from django.db import migrations, models

from vtrr_django.db import fields


class Migration(migrations.Migration):
    dependencies = [("vtrr_django", "0022_postponement")]

    operations = [
        migrations.CreateModel(
            name="StoreSighting",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("queue", fields.KeyField(max_length=64)),
                ("store", fields.KeyField(max_length=255)),
                ("aliases", models.JSONField(help_text="All known addresses of the same store.")),
                (
                    "inventory",
                    models.JSONField(help_text="Null until maintenance has run there.", null=True),
                ),
                ("seen_at", fields.InstantField()),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(fields=("queue", "store"), name="vtrr_store_id")
                ],
            },
        ),
    ]
