from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("vtrr_django", "0016_merged_jobs")]

    operations = [
        migrations.AddField(
            model_name="workersighting",
            name="slots",
            field=models.IntegerField(
                help_text="Jobs it can run at once, on a queue with RESERVE.", null=True
            ),
        ),
    ]
