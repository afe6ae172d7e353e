"""Add the fingerprint by which a repeated upload is recognized."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("uploads", "0004_unchecked")]

    operations = [
        migrations.AddField(
            model_name="upload",
            name="fingerprint",
            field=models.UUIDField(editable=False, null=True, unique=True),
        ),
    ]
