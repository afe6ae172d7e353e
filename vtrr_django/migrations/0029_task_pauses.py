"""Store a queue's paused tasks. Workers can keep running."""

from django.db import migrations

from vtrr_django.db.fields import ExactTextField
from vtrr_django.db.migrating import AddFieldBetweenTransactions


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("vtrr_django", "0028_unsent_jobs")]

    operations = [
        AddFieldBetweenTransactions(
            model_name="queuestate",
            name="task_pauses",
            field=ExactTextField(blank=True, help_text="JSON.", null=True),
        )
    ]
