"""The output of ``vtrr_schedule``."""

from __future__ import annotations

from collections.abc import Iterator

from vtrr_django.contrib.beat import sync
from vtrr_django.contrib.beat.plan import required_tasks
from vtrr_django.contrib.beat.sync import EntryChange
from vtrr_django.exceptions import ConfigurationError

_FIELDS = {
    "schedule": "every {}",
    "queue": "Celery queue {}",
    "priority": "priority {}",
    "expire_seconds": "expires after {} s",
}


def schedule(*, dry_run: bool, remove: bool) -> Iterator[str]:
    """Synchronize or remove the periodic tasks, and yield a message for each."""
    alias = sync.database()
    if not sync.has_table(alias):
        raise ConfigurationError(
            f'Database {alias!r} has no django_celery_beat tables. Run "manage.py migrate '
            f'--database={alias}" first.'
        )
    for change in sync.sync([] if remove else required_tasks(), dry_run=dry_run):
        yield describe_change(change, would_be="would be " if dry_run else "")


def describe_change(change: EntryChange, *, would_be: str = "") -> str:
    """Describe the change to one periodic task."""
    task = f"Periodic task {change.name}"
    if change.action == sync.LEFT_ALONE:
        return (
            f"{task}: skipped. A task with this name exists but is not managed by vtrr_django. "
            'Rename or delete it, then run "manage.py vtrr_schedule".'
        )
    done = f"{would_be if change.action in sync.CHANGED else ''}{change.action}"
    written = [
        _FIELDS[field].format(value) for field, value in change.values.items() if value is not None
    ]
    kept = [field.replace("_", " ") for field in change.kept]
    if not change.enabled:
        kept.append("disabled")
    manual = f". Manual changes kept: {', '.join(kept)}" if kept else ""
    return f"{task}: {', '.join([done, *written])}{manual}."
