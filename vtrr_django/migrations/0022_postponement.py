"""Add a column to the table of jobs, while workers use it."""

from django.db import migrations

from vtrr_django.db import fields
from vtrr_django.db.migrating import AddFieldBetweenTransactions


class Migration(migrations.Migration):
    dependencies = [("vtrr_django", "0021_locks")]

    operations = [
        AddFieldBetweenTransactions(
            model_name="job",
            name="postponement",
            field=fields.ExactTextField(
                blank=True, help_text="Why the job was last delayed.", null=True
            ),
        ),
    ]
