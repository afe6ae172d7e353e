"""Add the state of files that could not be checked for damage."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("uploads", "0003_summary_run")]

    operations = [
        migrations.AlterField(
            model_name="upload",
            name="state",
            field=models.CharField(
                choices=[
                    ("waiting", "Waiting"),
                    ("processing", "Processing"),
                    ("done", "Done"),
                    ("unchecked", "Unchecked"),
                    ("failed", "Failed"),
                    ("cancelled", "Cancelled"),
                ],
                default="waiting",
                max_length=10,
            ),
        ),
    ]
