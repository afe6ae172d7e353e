"""Let the rows that belong to a job name its store. Workers can use the tables meanwhile."""

from django.db import migrations

from vtrr_django.db import fields
from vtrr_django.db.migrating import AddFieldBetweenTransactions


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("vtrr_django", "0023_store_sightings")]

    operations = [
        AddFieldBetweenTransactions(
            model_name=name, name="store", field=fields.KeyField(max_length=255, null=True)
        )
        for name in (
            "batch",
            "batchmember",
            "jobprogress",
            "jobstep",
            "lockrequest",
            "mergedjob",
            "stoprequest",
            "yieldclaim",
        )
    ]
