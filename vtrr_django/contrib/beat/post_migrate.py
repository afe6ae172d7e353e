"""Update the periodic tasks after ``migrate``."""

from __future__ import annotations

import logging
from typing import Any

from django.apps import AppConfig
from django.core.exceptions import ValidationError
from django.db import DatabaseError
from django.db.models.signals import post_migrate

from vtrr_django.contrib.beat import sync
from vtrr_django.contrib.beat.messages import describe_change
from vtrr_django.contrib.beat.plan import required_tasks
from vtrr_django.exceptions import VTRRError
from vtrr_django.execution.connections import schemas

logger = logging.getLogger("vtrr_django.beat")


def connect(config: AppConfig) -> None:
    """Connect the ``post_migrate`` receiver."""
    post_migrate.connect(sync_after_migrate, sender=config, dispatch_uid="vtrr_django.contrib.beat")


def sync_after_migrate(*, using: str, verbosity: int = 1, **kwargs: Any) -> None:
    """Synchronize the periodic tasks if their database was migrated. Errors are only logged."""
    if using != sync.database() or not sync.has_table(using):
        return
    try:
        # A copy in each tenant's schema would stop tenant-schemas-celery's scheduler.
        changes = sync.sync(required_tasks() if schemas.selected() == schemas.public() else [])
    except (DatabaseError, ValidationError, VTRRError) as error:
        logger.warning(
            "Could not create the periodic tasks for the queues (%s: %s). Fix the error and run "
            '"manage.py vtrr_schedule".',
            type(error).__name__,
            error,
        )
        return
    stdout = kwargs.get("stdout")
    for change in changes:
        if stdout is not None and verbosity >= 1 and change.action != sync.UNCHANGED:
            stdout.write(f"  {describe_change(change)}")
