from django.db import migrations

from vtrr_django.db import fields


class Migration(migrations.Migration):
    dependencies = [("vtrr_django", "0021_locks")]

    operations = [
        migrations.AddField(
            model_name="job",
            name="postponement",
            field=fields.ExactTextField(
                blank=True, help_text="Why the job was last delayed.", null=True
            ),
        ),
    ]
