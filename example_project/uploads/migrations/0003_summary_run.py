"""Record which run of a batch its summary describes."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("uploads", "0002_batches")]

    operations = [
        migrations.AddField(
            model_name="summary",
            name="run",
            field=models.PositiveIntegerField(default=1),
        ),
    ]
