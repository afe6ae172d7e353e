"""Confirm and purge the waiting jobs of a queue, a tenant or a task."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property
from time import monotonic
from typing import Any, Final
from zlib import crc32

from django.contrib import messages
from django.core import signing
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.bulk import confirmation
from vtrr_django.admin.markup import number
from vtrr_django.admin.permissions import PURGE
from vtrr_django.admin.queues.changes import BaseActionView
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.domain.job.states import State
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError, count_progress
from vtrr_django.models import QueueState
from vtrr_django.queues import purging
from vtrr_django.queues.all_tenants import or_all
from vtrr_django.queues.by_task.names import find_task
from vtrr_django.queues.enqueuing.unsent import pending as unsent
from vtrr_django.queues.inspect import checked_key
from vtrr_django.queues.purging import FoundJob

COUNT_SECONDS: Final = 5.0
PURGE_SECONDS: Final = 15.0
"""A request must end within a web server's usual timeout of 30 seconds."""

MAX_CHECKSUMS: Final = 50_000
"""The most jobs that a plan names. Its token must fit in a request's body."""

SALT: Final = "vtrr_django.admin.queues.purge"


@dataclass
class PurgePlan:
    """What a purge may delete.

    Attributes:
        count: The number of jobs that the page has shown.
        until: Jobs that were enqueued after this time are kept.
        checksums: Those of the counted jobs' ids, unless there were too many. They also protect
            jobs that were running at the time, or whose transaction had not been committed.
        done: The number of jobs that earlier requests have deleted.
    """

    count: int
    until: datetime
    checksums: Collection[int] | None = None
    done: int = 0

    @classmethod
    def of(cls, jobs: Collection[FoundJob], now: datetime) -> PurgePlan:
        """Return a plan for exactly these jobs."""
        until = max([now, *(job.enqueued_at for job in jobs)])
        return cls(len(jobs), until, {_checksum(job.id) for job in jobs})

    def covers(self, job_id: str, enqueued_at: datetime) -> bool:
        """Return whether the user has confirmed a job's deletion."""
        is_counted = self.checksums is None or _checksum(job_id) in self.checksums
        return is_counted and enqueued_at <= self.until

    def to_token(self, scope: str) -> str:
        """Return a token that is only valid for the same queue, tenant and task."""
        checksums = None if self.checksums is None else sorted(self.checksums)
        fields = [self.count, self.until.isoformat(), checksums, self.done]
        return signing.dumps(fields, salt=f"{SALT}:{scope}", compress=True)

    @classmethod
    def from_token(cls, scope: str, token: str) -> PurgePlan:
        """Reverse ``to_token()``, or raise BadSignature."""
        fields = signing.loads(token, salt=f"{SALT}:{scope}", max_age=confirmation.MAX_AGE)
        count, until, checksums, done = fields
        checksums = None if checksums is None else set(checksums)
        return cls(count, datetime.fromisoformat(until), checksums, done)


def _checksum(job_id: str) -> int:
    return crc32(job_id.encode())


class PurgeView(BaseActionView):
    """Purge the queue, or the tenant that the query string names."""

    permissions = (PURGE,)
    ran_out_of_time = False

    @property
    def key(self) -> str | None:
        return self.request.GET.get("key")

    @property
    def task(self) -> str | None:
        return None

    @property
    def back_url(self) -> str:
        name = self.queue.name
        return self.links.queue(name) if self.key is None else self.links.tenant(name, self.key)

    @property
    def scope(self) -> str:
        return repr((self.queue.name, self.key, self.task))

    def get(self, request: HttpRequest) -> HttpResponse:
        context: dict[str, Any] = {
            "title": gettext("Purge waiting jobs"),
            "back_url": self.back_url,
        }
        try:
            context |= self._describe()
        except (*OUTAGE_ERRORS, ValidationError) as error:
            context["error"] = getattr(error, "problem", error)
        return self.render("purge.html", context)

    def _describe(self) -> dict[str, Any]:
        now = self.queue.engine.status().now or datetime.now(UTC)
        jobs, is_complete = self._find_jobs()
        ready = sum(job.state is State.READY for job in jobs)
        plan = PurgePlan.of(jobs, now) if is_complete else PurgePlan(len(jobs), now)
        if not is_complete and self.task is None:
            ready, scheduled = self._read_counts()
            plan.count = ready + scheduled
        return {
            "key_name": None if self.key is None else TenantNames([self.key]).html(self.key),
            "task": self.task and markup.escape_invisible(self.task),
            "is_incomplete": self.task and not is_complete,
            "waiting": plan.count,
            "jobs": number(plan.count),
            "ready": number(ready),
            "scheduled": number(plan.count - ready),
            "plan": plan.to_token(self.scope),
        }

    def _find_jobs(self) -> tuple[list[purging.FoundJob], bool]:
        """Return the waiting jobs up to a limit, and whether those are all."""
        found: dict[str, purging.FoundJob] = {}
        deadline = monotonic() + COUNT_SECONDS
        for jobs in purging.waiting(self.queue, self.task, checked_key(self.key)):
            found |= {job.id: job for job in jobs}
            if len(found) > MAX_CHECKSUMS or monotonic() > deadline:
                return list(found.values()), False
        return list(found.values()), True

    def _read_counts(self) -> tuple[int, int]:
        stats = [self.queue.depth()] if self.key is None else self.queue.partitions(self.key)
        ready, scheduled = (stats[0].ready, stats[0].scheduled) if stats else (0, 0)
        return ready + unsent.count(self.queue, self.key), scheduled

    def post(self, request: HttpRequest) -> HttpResponse:
        try:
            return self._purge(PurgePlan.from_token(self.scope, request.POST.get("plan", "")))
        except signing.BadSignature:
            messages.warning(request, gettext("Nothing was purged. Confirm the purge again."))
            return self.get(request)
        except (*OUTAGE_ERRORS, ValidationError) as error:
            self.report_error(error)
            return self.redirect_back()

    def _purge(self, plan: PurgePlan) -> HttpResponse:
        self.earlier_result = self._describe_result(plan.done) if plan.done else ""
        n = self.attempt(self._describe_attempt(), lambda: self._delete(plan))
        plan.done += n
        if n:
            self.log(self._describe_result(n))
            with suppress(*OUTAGE_ERRORS):  # Maintenance also finishes batches.
                self.queue.finish_batches(changed_only=True, seconds=1.0)
        if self.ran_out_of_time and n:
            context = {
                "title": gettext("Purge waiting jobs"),
                "text": self._describe_result(plan.done),
                "fields": {"plan": plan.to_token(self.scope), "since": self._since},
                "back_url": self.back_url,
            }
            return self.render("continue.html", context)
        self._report_result(plan)
        return self.redirect_back()

    @property
    def _since(self) -> str:
        """The checkbox that includes jobs which the page has not covered."""
        return self.request.POST.get("since", "")

    def _delete(self, plan: PurgePlan) -> int:
        if self._since and self.task is None:
            return self.queue.purge(or_all(self.key))
        covers = unsent.any_job if self._since else plan.covers
        total, deadline = 0, monotonic() + PURGE_SECONDS
        with count_progress(lambda: total):
            for count in purging.purge(self.queue, self.task, self.key, covers):
                total += count
                if monotonic() > deadline:
                    self.ran_out_of_time = True
                    break
        return total

    def _describe_attempt(self) -> str:
        return gettext("Tried to purge the waiting jobs.")

    def _describe_result(self, n: int) -> str:
        return ngettext("Purged %s waiting job.", "Purged %s waiting jobs.", n) % number(n)

    def _report_result(self, plan: PurgePlan) -> None:
        if plan.done:
            self.report(f"{self._describe_result(plan.done)} {_describe_excess(plan)}".strip())
        elif not self.ran_out_of_time:
            self.notify(gettext("No jobs were purged. Those on the page are no longer waiting."))
        if self.ran_out_of_time:
            warning = gettext(
                "The purge ran out of time, so jobs may remain. Use “manage.py vtrr_purge”, which "
                "has no time limit."
            )
            self.notify(warning, messages.WARNING)


class TaskPurgeView(PurgeView):
    """Purge the task that the query string names. This reads all of the queue's waiting jobs."""

    @property
    def key(self) -> None:
        return None

    @cached_property
    def task(self) -> str:
        return find_task(self.queue, self.request.GET.get("task", ""))

    @property
    def back_url(self) -> str:
        return self.links.url(QueueState, "tasks", self.queue.name)

    def _describe_attempt(self) -> str:
        text = gettext("Tried to purge the waiting jobs of task %s.")
        return text % markup.escape_invisible(self.task)

    def _describe_result(self, n: int) -> str:
        return ngettext(
            "Purged %(count)s waiting job of task %(task)s.",
            "Purged %(count)s waiting jobs of task %(task)s.",
            n,
        ) % {"count": number(n), "task": markup.escape_invisible(self.task)}

    def _report_result(self, plan: PurgePlan) -> None:
        super()._report_result(plan)
        with suppress(*OUTAGE_ERRORS):  # The purge is done even if they can't be counted.
            if n := purging.count_running(self.queue, self.task, None):
                text = ngettext(
                    "%s of its jobs is still running, and may be retried.",
                    "%s of its jobs are still running, and may be retried.",
                    n,
                )
                self.notify(text % number(n), messages.WARNING)


def _describe_excess(plan: PurgePlan) -> str:
    if (n := plan.done - plan.count) <= 0:
        return ""
    return ngettext(
        "That is %s more than the confirmation page showed.",
        "That is %s more than the confirmation page showed.",
        n,
    ) % number(n)
