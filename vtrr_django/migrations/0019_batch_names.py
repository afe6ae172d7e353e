from django.db import migrations

from vtrr_django.db import fields


class Migration(migrations.Migration):
    dependencies = [("vtrr_django", "0018_steps")]

    operations = [
        migrations.AddField(
            model_name="batch", name="name", field=fields.KeyField(max_length=200, null=True)
        ),
    ]
