"""Store the priorities of jobs with locks, and whose a batch's members are. Workers can go on."""

from django.db import migrations, models

from vtrr_django.db.migrating import AddFieldBetweenTransactions, AddIndexBetweenTransactions


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("vtrr_django", "0025_held_slots")]

    operations = [
        AddFieldBetweenTransactions(
            model_name="batchmember",
            name="same_tenant",
            field=models.BooleanField(help_text="Whether it has the batch's tenant.", null=True),
        ),
        AddFieldBetweenTransactions(
            model_name="lockrequest",
            name="priority",
            field=models.SmallIntegerField(help_text="The job's own, or a lent one.", null=True),
        ),
        AddIndexBetweenTransactions(
            model_name="lockrequest",
            index=models.Index(fields=["digest", "stage", "priority"], name="vtrr_lock_priority"),
        ),
    ]
