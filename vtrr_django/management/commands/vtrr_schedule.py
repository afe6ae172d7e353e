"""The ``vtrr_schedule`` command."""

from __future__ import annotations

from typing import Any

from django.apps import apps
from django.core.management.base import CommandError, CommandParser
from django.utils.module_loading import import_string

from vtrr_django.management.commands._base import QueueCommand


class Command(QueueCommand):
    """Update the periodic maintenance tasks in django-celery-beat."""

    help = (
        "Creates, updates and removes the django-celery-beat periodic tasks for queue maintenance "
        "to match the VTRR setting. Changes made in the admin are kept. The migrate command also "
        "does this."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--dry-run",
            action="store_true",
            help="Show the changes without saving them.",
        )
        parser.add_argument(
            "--remove",
            action="store_true",
            help=(
                "Remove all periodic tasks that vtrr-django created, such as before uninstalling "
                "it. The next migrate recreates them."
            ),
        )

    def handle(self, *args: Any, **options: Any) -> None:
        if not apps.is_installed("django_celery_beat"):
            raise CommandError(
                'This command requires django_celery_beat in INSTALLED_APPS. Install it with "pip '
                'install django-celery-beat" (the vtrr-django[beat] extra), or run "manage.py '
                'vtrr_reclaim --prune" from cron instead. On Django 6.1, use cron, because '
                "django-celery-beat 2.9 would downgrade Django."
            )
        schedule = import_string("vtrr_django.contrib.beat.messages.schedule")
        for text in schedule(dry_run=options["dry_run"], remove=options["remove"]):
            self.info(text, options)
