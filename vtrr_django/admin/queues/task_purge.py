"""Confirm and purge the waiting jobs of one task."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from time import monotonic
from typing import Any, Final

from django.contrib import messages
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.queues.purge import PurgeView, describe_excess
from vtrr_django.exceptions import OUTAGE_ERRORS, count_progress
from vtrr_django.models import QueueState
from vtrr_django.queues import task_purging
from vtrr_django.queues.by_task.names import find_task

COUNT_SECONDS: Final = 5.0
PURGE_SECONDS: Final = 15.0
"""A request that counts and purges must end within a web server's usual timeout of 30 seconds."""


class TaskPurgeView(PurgeView):
    """Purge the task that the query string names. This reads all of the queue's waiting jobs."""

    ran_out_of_time = False

    @property
    def key(self) -> None:
        return None

    @cached_property
    def task(self) -> str:
        return find_task(self.queue, self.request.GET.get("task", ""))

    def count(self) -> int:
        return self._sum(task_purging.count(self.queue, self.task, None), COUNT_SECONDS)

    def describe(self, key: str | None) -> dict[str, Any]:
        waiting = self.count()
        return {
            "task": markup.escape_invisible(self.task),
            "waiting": waiting,
            "is_incomplete": self.ran_out_of_time,
        }

    def cancel_url(self, key: str | None) -> str:
        return self.links.url(QueueState, "tasks", self.queue.name)

    def purge(self, seen: int) -> None:
        chunks = task_purging.purge(self.queue, self.task, None)
        if n := self.attempt(lambda: self._sum(chunks, PURGE_SECONDS)):
            text = ngettext(
                "Purged %(count)s waiting job of task %(task)s.",
                "Purged %(count)s waiting jobs of task %(task)s.",
                n,
            ) % {"count": markup.number(n), "task": markup.escape_invisible(self.task)}
            self.changed(text, describe_excess(n, seen))
            with suppress(*OUTAGE_ERRORS):  # Maintenance also finishes batches.
                self.queue.finish_batches(changed_only=True, seconds=1.0)
        elif not self.ran_out_of_time:
            self.notify(gettext("There are no waiting jobs to purge."))
        if self.ran_out_of_time:
            warning = gettext(
                "The purge ran out of time, so jobs may remain. Purge again, or run “manage.py "
                "vtrr_purge --task”, which has no time limit."
            )
            self.notify(warning, messages.WARNING)
        with suppress(*OUTAGE_ERRORS):  # The purge is done even if they can't be counted.
            self._report_running(task_purging.count_running(self.queue, self.task, None))

    def _report_running(self, n: int) -> None:
        if n:
            text = ngettext(
                "%s of its jobs is still running, and may be retried.",
                "%s of its jobs are still running, and may be retried.",
                n,
            )
            self.notify(text % markup.number(n), messages.WARNING)

    def _sum(self, chunks: Iterator[int], seconds: float) -> int:
        """Add up the chunks' jobs until there are no more, or ``seconds`` have passed."""
        total, deadline, self.ran_out_of_time = 0, monotonic() + seconds, False
        with count_progress(lambda: total):
            for count in chunks:
                total += count
                if monotonic() > deadline:
                    self.ran_out_of_time = True
                    break
        return total
