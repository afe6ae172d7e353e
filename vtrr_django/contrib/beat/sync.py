"""Create, update and delete django-celery-beat's periodic tasks to match the settings.

Only tasks with a marker are managed. A field follows the settings as long as it has the value in
the marker, so edits made in the admin are kept. Changes use ``save()`` and ``delete()``, because a
running beat does not notice bulk updates.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from django.core.exceptions import ValidationError
from django.db import IntegrityError, connections, router, transaction
from django.db.models import Q
from django_celery_beat.models import IntervalSchedule, PeriodicTask

from vtrr_django.contrib.beat import marker
from vtrr_django.contrib.beat.plan import TaskSpec

CREATED: Final = "created"
UPDATED: Final = "updated"
UNCHANGED: Final = "unchanged"
REMOVED: Final = "removed"
LEFT_ALONE: Final = "left alone"
CHANGED: Final = frozenset((CREATED, UPDATED, REMOVED))

_DESCRIPTION = (
    "{purpose}\nCreated by vtrr_django. Fields that you edit here keep their values, and the "
    "others follow your settings. To stop this task, disable it. If you delete it, it will be "
    "recreated. Do not edit the next line, which identifies the task.\n"
)


@dataclass(frozen=True, kw_only=True, slots=True)
class EntryChange:
    """What happened to a periodic task. ``kept`` lists the fields that were edited manually."""

    action: str
    name: str
    values: Mapping[str, Any]
    kept: tuple[str, ...] = ()
    enabled: bool = True


def database() -> str:
    """Return the alias of the database that stores periodic tasks."""
    return str(router.db_for_write(PeriodicTask))


def has_table(alias: str) -> bool:
    """Return whether django-celery-beat has been migrated on a database."""
    table = PeriodicTask._meta.db_table
    return table in connections[alias].introspection.table_names()


def sync(wanted: Sequence[TaskSpec], *, dry_run: bool = False) -> list[EntryChange]:
    """Make the managed periodic tasks match ``wanted``, and return the changes."""
    alias = database()
    tasks = {spec.task for spec in wanted}
    rows = list(
        PeriodicTask.objects.using(alias)
        .filter(Q(description__contains=marker.BEGIN) | Q(name__in=tasks))
        .select_related("interval")
        .order_by("pk")
    )
    managed = [row for row in rows if _written(row)]
    changes = []
    for spec in wanted:
        if matches := [row for row in managed if row.task == spec.task]:
            # If the task was copied in the admin, prefer the one that kept its name.
            row = next((row for row in matches if row.name == spec.task), matches[0])
            changes.append(_update(alias, row, spec, dry_run))
        elif any(row.name == spec.task for row in rows):
            changes.append(EntryChange(action=LEFT_ALONE, name=spec.task, values={}))
        else:
            changes.append(EntryChange(action=CREATED, name=spec.task, values=spec.values))
            if not dry_run:
                _create(alias, spec)
    for row in managed:
        if row.task not in tasks:
            changes.append(EntryChange(action=REMOVED, name=row.name, values={}))
            if not dry_run:
                row.delete(using=alias)
    return changes


def _create(alias: str, spec: TaskSpec) -> None:
    row = PeriodicTask(
        name=spec.task,
        task=spec.task,
        interval=_interval(alias, spec),
        queue=spec.queue,
        priority=spec.priority,
        expire_seconds=spec.values["expire_seconds"],
        description=_DESCRIPTION.format(purpose=spec.purpose) + marker.line(spec.task, spec.values),
    )
    try:
        with transaction.atomic(using=alias):
            row.save(using=alias, force_insert=True)
    except (IntegrityError, ValidationError):
        # A concurrent migrate may have created it.
        if not PeriodicTask.objects.using(alias).filter(name=spec.task).exists():
            raise


def _update(alias: str, row: PeriodicTask, spec: TaskSpec, dry_run: bool) -> EntryChange:
    current, written = _current_values(row), _written(row)
    different = {name: value for name, value in spec.values.items() if current[name] != value}
    edited = tuple(name for name in different if current[name] != written.get(name))
    changes = {name: value for name, value in different.items() if name not in edited}
    if changes and not dry_run:
        fields = {name: value for name, value in changes.items() if name != "schedule"}
        if "schedule" in changes:
            fields["interval"] = _interval(alias, spec)
        fields["description"] = marker.replace(row.description, spec.task, written | changes)
        for name, value in fields.items():
            setattr(row, name, value)
        # Beat or an admin user may be saving the other fields at the same time.
        row.save(using=alias, update_fields=[*fields, "date_changed"])
    return EntryChange(
        action=UPDATED if changes else UNCHANGED,
        name=row.name,
        values=changes,
        kept=edited,
        enabled=row.enabled,
    )


def _written(row: PeriodicTask) -> dict[str, Any]:
    """Return the values in a task's marker, or an empty dict if the task is not managed."""
    written = marker.read(row.description)
    return written if written is not None and written["task"] == row.task else {}


def _current_values(row: PeriodicTask) -> dict[str, Any]:
    return {
        "schedule": f"{row.interval.every} {row.interval.period}" if row.interval else str(row),
        "queue": row.queue or None,
        "priority": row.priority,
        "expire_seconds": row.expire_seconds,
    }


def _interval(alias: str, spec: TaskSpec) -> IntervalSchedule:
    """Get or create the schedule. ``get_or_create()`` would fail if there are duplicates."""
    number, period = spec.every
    intervals = IntervalSchedule.objects.using(alias)
    found = intervals.filter(every=number, period=period).order_by("pk").first()
    return found or intervals.create(every=number, period=period)
