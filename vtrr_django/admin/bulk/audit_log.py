"""Record a bulk action in Django's admin log: one entry for the action and one for each queue."""

from __future__ import annotations

from typing import Any, Final

from django.contrib.admin.models import CHANGE, LogEntry
from django.contrib.contenttypes.models import ContentType
from django.db import router
from django.utils.translation import gettext_lazy, ngettext

from vtrr_django.admin.bulk.actions import ACTIONS, skipped_message
from vtrr_django.admin.links import job_key
from vtrr_django.admin.markup import number, shorten
from vtrr_django.admin.rendering import translate_db_errors
from vtrr_django.admin.search import Selection
from vtrr_django.models import BulkAction, FailedJob, QueueState

_STATES: Final = {
    BulkAction.RUNNING: gettext_lazy("In progress."),
    BulkAction.DONE: gettext_lazy("Finished."),
    BulkAction.STOPPED: gettext_lazy("Stopped."),
}


def _entries() -> Any:
    return LogEntry.objects.using(router.db_for_write(LogEntry))


def create(run: BulkAction) -> None:
    """Create the entries and set their IDs on ``run``."""
    types = ContentType.objects.db_manager(router.db_for_write(LogEntry))
    selection, job = Selection.from_json(run.selection), None
    if selection.seqs is not None and run.total == 1:  # It belongs in that job's log.
        with translate_db_errors(selection.database):
            jobs = selection.rows(FailedJob).filter(queue__in=run.selected)
            job = jobs.defer("payload", "reason", "traceback").first()
    entry = _entries().create(
        user_id=run.user,
        content_type=types.get_for_model(FailedJob),
        object_repr=shorten(str(job or run.description), 199),  # The column holds 200.
        action_flag=ACTIONS[run.action].log_flag,
        change_message=_message(run),
    )
    # FailedJobAdmin redirects an ID without a queue name to the progress page.
    entry.object_id = job_key(job.queue, job.id) if job else f":{entry.pk}"
    entry.save()
    run.log_entry = entry.pk
    for queue in run.selected:
        entry = _entries().create(
            user_id=run.user,
            content_type=types.get_for_model(QueueState),
            object_id=queue,
            object_repr=queue,
            action_flag=CHANGE,
            change_message=_queue_message(run, queue),
        )
        run.queue_log_entries[queue] = entry.pk


def update(run: BulkAction) -> None:
    """Write the current result to the entries."""
    _entries().filter(pk=run.log_entry).update(change_message=_message(run))
    if not run.running:
        for queue, pk in run.queue_log_entries.items():
            _entries().filter(pk=pk).update(change_message=_queue_message(run, queue))


def delete(run: BulkAction) -> None:
    """Delete the entries."""
    _entries().filter(pk__in=[run.log_entry, *run.queue_log_entries.values()]).delete()


def read(pk: int) -> str:
    """Return the message of an action's entry, or "" if there is none."""
    entries = _entries().filter(
        content_type__app_label="vtrr_django", content_type__model="failedjob"
    )
    return entries.filter(pk=pk).values_list("change_message", flat=True).first() or ""


def _message(run: BulkAction) -> str:
    action, skipped = ACTIONS[run.action], sum(run.skipped.values())
    text = f"{action.label}: {run.description}. {_STATES[run.state]}"
    text += f" {action.result(run.total_done)}"
    return f"{text} {skipped_message(skipped)}" if skipped else text


def _queue_message(run: BulkAction, queue: str) -> str:
    action, n = ACTIONS[run.action], run.selected[queue]
    count = ngettext("%s is in this queue.", "%s are in this queue.", n) % number(n)
    text = f"{action.label}: {run.description}. {count} {_STATES[run.state]}"
    return text if run.running else f"{text} {action.result(run.done.get(queue, 0))}"
