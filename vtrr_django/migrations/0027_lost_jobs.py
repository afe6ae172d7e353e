"""Store a Redis's last count of jobs, and when it lost them. Workers can keep running."""

from django.db import migrations, models

from vtrr_django.db.fields import InstantField
from vtrr_django.db.migrating import AddFieldBetweenTransactions


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("vtrr_django", "0026_lock_priority")]

    operations = [
        AddFieldBetweenTransactions(model_name="storesighting", name=name, field=field)
        for name, field in [
            ("jobs", models.BigIntegerField(null=True)),
            ("counted_at", InstantField(null=True)),
            ("lost_jobs", models.BigIntegerField(null=True)),
            ("lost_after", InstantField(null=True)),
            ("lost_at", InstantField(null=True)),
        ]
    ]
