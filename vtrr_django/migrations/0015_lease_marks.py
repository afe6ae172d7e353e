from django.db import migrations

from vtrr_django.db import fields


class Migration(migrations.Migration):
    dependencies = [("vtrr_django", "0014_task_statistics")]

    operations = [
        migrations.AddField(
            model_name="job",
            name="stopping_token",
            field=fields.KeyField(
                blank=True,
                help_text="A lease whose worker was shutting down.",
                max_length=64,
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="job",
            name="grace_until",
            field=fields.InstantField(
                blank=True, help_text="The last grace period's end.", null=True
            ),
        ),
    ]
