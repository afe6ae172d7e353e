"""Store the slots that each tenant holds, and when a queue was pruned. Workers can keep running."""

from django.db import migrations, models

from vtrr_django.db import fields
from vtrr_django.db.migrating import AddFieldBetweenTransactions, AddIndexBetweenTransactions


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("vtrr_django", "0024_store_columns")]

    operations = [
        AddFieldBetweenTransactions(
            model_name="partition",
            name="held_slots",
            field=models.IntegerField(
                blank=True,
                db_default=0,
                help_text="Its busy worker slots, when last saved.",
                null=True,
            ),
        ),
        AddFieldBetweenTransactions(
            model_name="partition",
            name="slots_per_share",
            field=models.FloatField(blank=True, db_default=0.0, null=True),
        ),
        AddFieldBetweenTransactions(
            model_name="queuetotals",
            name="pruned_at",
            field=fields.InstantField(help_text="When a worker last began to prune.", null=True),
        ),
        AddIndexBetweenTransactions(
            model_name="partition",
            index=models.Index(
                fields=["queue", "eligible", "slots_per_share", "virtual_time", "head_id"],
                name="vtrr_partition_load",
            ),
        ),
    ]
