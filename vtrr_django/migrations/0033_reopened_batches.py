"""Add columns for reopened batches, their stages and erased tenants. Workers can go on."""

from django.db import migrations, models

from vtrr_django.db import fields
from vtrr_django.db.migrating import AddFieldBetweenTransactions


class Migration(migrations.Migration):
    atomic = False

    dependencies = [
        ("vtrr_django", "0032_job_keys"),
    ]

    operations = [
        AddFieldBetweenTransactions(
            model_name="batch",
            name="run",
            field=models.IntegerField(help_text="NULL means 1.", null=True),
        ),
        AddFieldBetweenTransactions(
            model_name="batchmember",
            name="task_name",
            field=fields.KeyField(max_length=255, null=True),
        ),
        AddFieldBetweenTransactions(
            model_name="bulkaction",
            name="without_callback",
            field=models.JSONField(null=True),
        ),
        AddFieldBetweenTransactions(
            model_name="failedjob",
            name="cancelled",
            field=models.BooleanField(help_text="Whether its batch was cancelled.", null=True),
        ),
        AddFieldBetweenTransactions(
            model_name="queuetotals",
            name="erased",
            field=models.TextField(
                help_text="When tenants were erased, by their checksums.", null=True
            ),
        ),
    ]
