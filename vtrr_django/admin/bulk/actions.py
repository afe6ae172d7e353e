"""The bulk actions that are available for failed jobs."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from django.contrib.admin.models import CHANGE, DELETION
from django.utils.translation import gettext, gettext_lazy, ngettext

from vtrr_django.admin.markup import listing, number
from vtrr_django.admin.search import Selection
from vtrr_django.models import BulkAction
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.requeue import Requeue

if TYPE_CHECKING:
    from django.utils.functional import _StrOrPromise

MAX_LISTED_BATCHES: Final = 10


@dataclass(frozen=True, kw_only=True, slots=True)
class Action:
    """A kind of bulk action.

    Attributes:
        confirm: Returns the confirmation button's label for a number of jobs.
        result: Returns the success message for a number of jobs.
        apply: Takes a queue, job IDs and the confirmed action, and returns an ID for each affected
            job. It must be safe to repeat.
        skips_cancelled: Whether it leaves out stopped and cancelled jobs, unless only one job was
            selected.
        keeps_jobs: Whether the failed jobs remain afterwards.
    """

    name: str
    label: _StrOrPromise
    confirm: Callable[[int], str]
    result: Callable[[int], str]
    help_text: _StrOrPromise
    apply: Callable[[Queue, Sequence[str], BulkAction], list[str]]
    skips_cancelled: bool = True
    keeps_jobs: bool = False
    log_flag: int = CHANGE
    css: str = ""


def _requeue(queue: Queue, ids: Sequence[str], run: BulkAction) -> list[str]:
    operation = Requeue(run.key)
    if Selection.from_json(run.selection).cancelled is None:
        return operation.named(queue, ids)
    return operation.selected(queue, ids)


REQUEUE: Final = Action(
    name="requeue",
    label=gettext_lazy("Requeue"),
    confirm=lambda n: ngettext("Requeue %s failed job", "Requeue %s failed jobs", n) % number(n),
    result=lambda n: ngettext("Requeued %s failed job.", "Requeued %s failed jobs.", n) % number(n),
    help_text=gettext_lazy(
        "Each job will run again with its retry count reset. It goes to the end of its "
        "tenant's backlog, and resumes after its saved steps."
    ),
    apply=_requeue,
)
COPY: Final = Action(
    name="copy",
    label=gettext_lazy("Requeue as a copy"),
    confirm=lambda n: ngettext("Copy %s failed job", "Copy %s failed jobs", n) % number(n),
    result=lambda n: ngettext("Copied %s failed job.", "Copied %s failed jobs.", n) % number(n),
    help_text=gettext_lazy(
        "A copy of each job will be enqueued, and start from the beginning. The original stays in "
        "the list of failed jobs."
    ),
    apply=lambda queue, ids, run: queue.copy(ids, once=f"{run.key}/{queue.name}"),
    keeps_jobs=True,
)
DISCARD: Final = Action(
    name="discard",
    label=gettext_lazy("Discard"),
    confirm=lambda n: ngettext("Discard %s failed job", "Discard %s failed jobs", n) % number(n),
    result=lambda n: (
        ngettext("Discarded %s failed job.", "Discarded %s failed jobs.", n) % number(n)
    ),
    help_text=gettext_lazy("Each job will be deleted. This cannot be undone."),
    apply=lambda queue, ids, run: queue.discard(ids),
    skips_cancelled=False,
    log_flag=DELETION,
    css="vtrr-danger",
)
ACTIONS: Final = {action.name: action for action in (REQUEUE, COPY, DISCARD)}


def skip_reason(queue: str, alias: str) -> str | None:
    """Return why a queue's failed jobs in a database must be skipped, or None."""
    found = declared_queues().get(queue)
    if found is None:
        return gettext(
            "Queue %(queue)s is no longer configured. Add it to VTRR['QUEUES'] and try again."
        ) % {"queue": queue}
    if (current := found.config.database) != alias:
        return gettext(
            "Queue %(queue)s now uses database %(current)s, but these jobs are in %(old)s. "
            "Move the rows, or set the queue's DATABASE to %(old)s."
        ) % {"queue": queue, "current": repr(current), "old": repr(alias)}
    return None


def skipped_message(n: int) -> str:
    """Return the message for jobs that an action left unchanged."""
    return ngettext("Skipped %s failed job.", "Skipped %s failed jobs.", n) % number(n)


def cancelled_notice(n: int) -> str:
    """Return what a confirmation says about the jobs that a bulk requeue will skip."""
    text = ngettext(
        "%s stopped or cancelled job will be skipped.",
        "%s stopped or cancelled jobs will be skipped.",
        n,
    )
    return text % number(n)


def cancelled_message(n: int) -> str:
    """Return the message for the jobs that a bulk requeue has skipped."""
    text = ngettext(
        "Skipped %s stopped or cancelled job. To requeue it anyway, use its own page.",
        "Skipped %s stopped or cancelled jobs. To requeue one anyway, use its own page.",
        n,
    )
    return text % number(n)


def no_callback_message(batch_ids: Collection[str]) -> str:
    """Return the warning about ``Requeued.without_callback``."""
    text = gettext(
        "These batches will not call back after their requeued jobs, because they or their "
        "callbacks' arguments were deleted: %s."
    )
    return text % listing(sorted(batch_ids)[:MAX_LISTED_BATCHES], len(batch_ids))
