from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("vtrr_django", "0016_merged_jobs")]

    operations = [
        migrations.AddField(
            model_name="partition",
            name="quick",
            field=models.BooleanField(
                blank=True, help_text="Whether the last job that was charged was short.", null=True
            ),
        ),
        migrations.AddField(
            model_name="workersighting",
            name="slots",
            field=models.IntegerField(
                help_text="Jobs it can run at once, on a queue with RESERVE.", null=True
            ),
        ),
    ]
