from django.db import migrations, models

import vtrr_django.db.fields


class Migration(migrations.Migration):
    dependencies = [
        ("vtrr_django", "0007_attempts"),
    ]

    operations = [
        migrations.AlterModelOptions(
            name="completedjob",
            options={"verbose_name": "completed job", "verbose_name_plural": "completed jobs"},
        ),
        migrations.AlterModelOptions(
            name="failedjob",
            options={"verbose_name": "failed job", "verbose_name_plural": "failed jobs"},
        ),
        migrations.AlterModelOptions(
            name="queuestate",
            options={
                "permissions": [
                    ("see_payloads", "Can view job arguments and error messages"),
                    ("steer_queues", "Can pause, resume, reclaim, and set shares and limits"),
                    ("requeue_jobs", "Can requeue, copy and discard failed jobs"),
                    ("enqueue_jobs", "Can enqueue jobs over HTTP"),
                    ("purge_queues", "Can cancel and purge waiting jobs"),
                ],
                "verbose_name": "queue",
                "verbose_name_plural": "queues",
            },
        ),
        migrations.AlterField(
            model_name="completedjob",
            name="completed_at",
            field=models.DateTimeField(verbose_name="completion date"),
        ),
        migrations.AlterField(
            model_name="completedjob",
            name="ready_at",
            field=models.DateTimeField(help_text="When the job last became ready."),
        ),
        migrations.AlterField(
            model_name="failedattempt",
            name="worker_id",
            field=vtrr_django.db.fields.KeyField(help_text="Empty if unknown.", max_length=255),
        ),
        migrations.AlterField(
            model_name="failedjob",
            name="failed_at",
            field=models.DateTimeField(verbose_name="failure date"),
        ),
        migrations.AlterField(
            model_name="failedjob",
            name="ready_at",
            field=models.DateTimeField(help_text="When the job last became ready."),
        ),
        migrations.AlterField(
            model_name="job",
            name="charged",
            field=models.FloatField(default=0.0, help_text="Seconds charged to the tenant so far."),
        ),
        migrations.AlterField(
            model_name="partition",
            name="declared_share",
            field=models.FloatField(default=1.0, help_text="The share from the SHARES setting."),
        ),
        migrations.AlterField(
            model_name="partition",
            name="eligible",
            field=models.BooleanField(default=False, help_text="Whether a job can be leased."),
        ),
        migrations.AlterField(
            model_name="partition",
            name="period",
            field=models.BigIntegerField(
                default=0, help_text="The busy period of the virtual time."
            ),
        ),
        migrations.AlterField(
            model_name="queuesample",
            name="ready",
            field=models.IntegerField(help_text="Null if this minute was not sampled.", null=True),
        ),
        migrations.AlterField(
            model_name="queuesample",
            name="waiting",
            field=vtrr_django.db.fields.ExactTextField(
                blank=True, help_text="Ready jobs of the busiest tenants, as JSON."
            ),
        ),
        migrations.AlterField(
            model_name="queuestate",
            name="period",
            field=models.BigIntegerField(
                default=1,
                help_text="The current busy period. A new period resets all virtual times.",
            ),
        ),
        migrations.AlterField(
            model_name="queuetotals",
            name="beat_at",
            field=vtrr_django.db.fields.InstantField(
                help_text="When Celery beat last triggered reclaim.", null=True
            ),
        ),
        migrations.AlterField(
            model_name="queuetotals",
            name="failed",
            field=models.BigIntegerField(default=0, help_text="Jobs that failed permanently."),
        ),
        migrations.AlterField(
            model_name="queuetotals",
            name="reclaimed",
            field=models.BigIntegerField(default=0, help_text="Leases that expired."),
        ),
        migrations.AlterField(
            model_name="queuetotals",
            name="reclaimed_at",
            field=vtrr_django.db.fields.InstantField(help_text="When reclaim last ran.", null=True),
        ),
        migrations.AlterField(
            model_name="queuetotals",
            name="refused",
            field=models.BigIntegerField(default=0, help_text="Results reported for lost leases."),
        ),
        migrations.AlterField(
            model_name="queuetotals",
            name="resumed_at",
            field=vtrr_django.db.fields.InstantField(
                help_text="When waiting jobs were last unblocked.", null=True
            ),
        ),
        migrations.AlterField(
            model_name="queuetotals",
            name="sampled_at",
            field=vtrr_django.db.fields.InstantField(
                help_text="The last minute that was sampled.", null=True
            ),
        ),
        migrations.AlterField(
            model_name="queuetotals",
            name="unknown_at",
            field=vtrr_django.db.fields.InstantField(
                help_text="When a worker last got an unregistered task.", null=True
            ),
        ),
        migrations.AlterField(
            model_name="workersighting",
            name="jobs",
            field=models.BigIntegerField(default=0, help_text="Total number of leases."),
        ),
        migrations.AlterField(
            model_name="workersighting",
            name="leased_at",
            field=vtrr_django.db.fields.InstantField(
                help_text="When the worker last leased a job.", null=True
            ),
        ),
        migrations.AlterField(
            model_name="workersighting",
            name="started_at",
            field=vtrr_django.db.fields.InstantField(help_text="When the worker was first seen."),
        ),
    ]
