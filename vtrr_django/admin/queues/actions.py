"""Handle the buttons on the queue pages."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Any, Final, TypeVar

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.formats import get_format
from django.utils.http import url_has_allowed_host_and_scheme
from django.utils.text import get_text_list
from django.utils.translation import gettext, gettext_lazy, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.bulk.actions import ACTIONS, cancelled_message, no_callback_message
from vtrr_django.admin.markup import capped_count, number
from vtrr_django.admin.permissions import PURGE, REQUEUE, STEER, has_perm
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.rendering import report_unchanged
from vtrr_django.batches.cancelled_jobs import is_cancelled
from vtrr_django.conf.numbers import AmbiguousNumberError, Number, parse_number
from vtrr_django.conf.rates import comma_spellings
from vtrr_django.db.store import Store
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.domain.job.requeued import Requeued
from vtrr_django.domain.settings.rates import check_rate
from vtrr_django.exceptions import (
    OUTAGE_ERRORS,
    ValidationError,
    VTRRError,
    count_progress,
)
from vtrr_django.models import QueueState
from vtrr_django.queues.all_tenants import or_all
from vtrr_django.queues.by_task.names import find_task, is_paused
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.requeue import Requeue, failed_jobs, pages_to_requeue
from vtrr_django.reports.activity import MAX_HISTORY_COUNT

T = TypeVar("T")

ACTION_PERMISSIONS: Final = {
    "pause": STEER,
    "resume": STEER,
    "pause_task": STEER,
    "resume_task": STEER,
    "reclaim": STEER,
    "share": STEER,
    "limit": STEER,
    "rate": STEER,
    "requeue": REQUEUE,
    "cancel": PURGE,
    "stop": PURGE,
    "force_stop": PURGE,
    "cancel_batch": PURGE,
}
"""The methods of ``ActionView`` that a URL can name, and their permissions."""

RESUME_SECONDS: Final = 5.0
REQUEUE_SECONDS: Final = 5.0
MAX_LOGGED_IDS: Final = 20
MAX_URL_LENGTH: Final = 2000

_INTERRUPTED: Final = gettext_lazy("An error then interrupted the action.")


class BaseActionView(QueueView):
    """A view that changes a queue or tenant, then reports and logs the change."""

    interrupted_by: VTRRError | None = None

    @property
    def key(self) -> str | None:
        """The tenant in the form, or None for the whole queue."""
        return self.request.POST.get("partition")

    def attempt(self, operation: Callable[[], T]) -> T | int:
        """Return an operation's result or, if it fails partway, the number of changes it made."""
        try:
            return operation()
        except (*OUTAGE_ERRORS, ValidationError) as error:
            if not error.done:
                raise
            self.interrupted_by = error
            return error.done

    def changed(self, message: str, detail: str = "", ids: list[str] | int = 0) -> None:
        """Report and log a change. ``detail`` is only displayed, and ``ids`` are only logged."""
        self.log(message, ids)
        self.report(f"{message} {detail}".strip())

    def log(self, message: str, ids: list[str] | int) -> None:
        if isinstance(ids, list):
            text = ngettext("Job ID: %s.", "Job IDs: %s.", len(ids))
            message += " " + text % markup.listing(ids[:MAX_LOGGED_IDS], len(ids))
        if self.interrupted_by is not None:
            message += f" {_INTERRUPTED}"
        message = message if self.key is None else self._with_subject(message)
        self.model_admin.log_change(self.request, QueueState(queue=self.queue.name), message)

    def report(self, message: str) -> None:
        if self.interrupted_by is None:
            self.notify(message, messages.SUCCESS)
        else:
            self.notify(f"{message} {_INTERRUPTED} {self.interrupted_by}", messages.ERROR)

    def notify(self, message: str, level: int = messages.INFO) -> None:
        messages.add_message(self.request, level, self._with_subject(message))

    def _with_subject(self, message: str) -> str:
        if self.key is None:
            return gettext("Queue {name}: {message}").format(name=self.queue.name, message=message)
        self.names.load([self.key])
        name = self.names.text(self.key)
        return gettext("Tenant {name}: {message}").format(name=name, message=message)

    @property
    def back_url(self) -> str:
        """The page that has the form, or else the queue's page."""
        request, url = self.request, self.request.POST.get("next", "")
        safe = url_has_allowed_host_and_scheme(url, request.get_host(), request.is_secure())
        return url if safe and len(url) <= MAX_URL_LENGTH else self.links.queue(self.queue.name)

    def redirect_back(self) -> HttpResponse:
        return HttpResponseRedirect(self.back_url)


class ButtonView(BaseActionView):
    """A view that handles a button and has no page of its own."""

    def get(self, request: HttpRequest, **kwargs: str) -> HttpResponse:
        # The login page redirects here if the session had expired.
        messages.info(request, gettext("Nothing was changed. Click the button again."))
        return self.redirect_back()


class ActionView(ButtonView):
    """Run an action that has been confirmed, or that needs no confirmation."""

    def has_permission(self) -> bool:
        verb = self.kwargs["verb"]
        if verb not in ACTION_PERMISSIONS:
            raise Http404(gettext("Unknown action: %(action)s") % {"action": verb})
        return super().has_permission() and has_perm(self.request, ACTION_PERMISSIONS[verb])

    def post(self, request: HttpRequest, verb: str) -> HttpResponse:
        try:
            getattr(self, verb)()
        except (*OUTAGE_ERRORS, ValidationError) as error:
            report_unchanged(request, error)
        return self.redirect_back()

    def pause(self) -> None:
        if self._stats().paused:
            self.notify(gettext("Already paused."))
            return
        self.attempt(lambda: self.queue.pause(or_all(self.key)))
        detail = gettext("Running jobs will finish. No new jobs will start.")
        self.changed(gettext("Paused."), detail)

    def resume(self) -> None:
        stats = self._stats()
        limiter = self.queue.limits.limiter if self.key is None else None
        if not (stats.paused or stats.is_throttled or (limiter and limiter.has_debt())):
            self.notify(gettext("Not paused, so there is nothing to resume."))
            return
        self.attempt(lambda: self.queue.resume(or_all(self.key)))
        done = [gettext("Resumed.")] if stats.paused else []
        if stats.is_throttled:
            done.append(gettext("Ended the throttle."))
        self.changed(" ".join(done) or gettext("Ended the wait for the rate."))

    def _stats(self) -> PartitionStats | QueueStats:
        if self.key is None:
            return self.queue.engine.depth()
        [stats] = self.queue.partitions(self.key) or [PartitionStats(partition_key=self.key)]
        return stats

    def pause_task(self) -> None:
        name, was_paused = self._read_task()
        shown = {"task": markup.escape_invisible(name)}
        if was_paused:
            self.notify(gettext("Task %(task)s is already paused.") % shown)
            return
        self.attempt(lambda: self.queue.pause_task(name))
        detail = gettext("Its running jobs will finish, and no others will start.")
        self.changed(gettext("Paused task %(task)s.") % shown, detail)

    def resume_task(self) -> None:
        name, was_paused = self._read_task()
        shown = {"task": markup.escape_invisible(name)}
        if not was_paused:
            self.notify(gettext("Task %(task)s is not paused.") % shown)
            return
        self.attempt(lambda: self.queue.source.pauser.resume(name, RESUME_SECONDS))
        detail = ""
        if self.queue.engine.last_pauses.resume_id:
            detail = gettext("Workers will make the rest of its jobs ready.")
        self.changed(gettext("Resumed task %(task)s.") % shown, detail)

    def _read_task(self) -> tuple[str, bool]:
        """Return the full name of the form's task, and whether it is paused."""
        name = find_task(self.queue, self.request.POST.get("task", ""))
        return name, is_paused(self.queue, self.queue.engine.task_pauses(), name)

    def reclaim(self) -> None:
        n = self.attempt(self.queue.reclaim_and_dispatch)
        with suppress(*OUTAGE_ERRORS):  # Unsaved statistics are kept for the next call.
            self.queue.measure()
        if n:
            text = ngettext("Reclaimed %s expired lease.", "Reclaimed %s expired leases.", n)
            self.changed(text % number(n))
        else:
            self.notify(gettext("There are no expired leases to reclaim."))

    def share(self) -> None:
        reset = gettext("Reset the share to the default.")
        self._configure("share", float, gettext("Set the share to {value}."), reset)

    def limit(self) -> None:
        reset = gettext("Reset the concurrency limit to the default.")
        self._configure("limit", int, gettext("Set the concurrency limit to {value}."), reset)

    def rate(self) -> None:
        key, text = self._read_setting("rate")
        rate = check_rate(text, "rate")
        if text and get_format("DECIMAL_SEPARATOR") == "," and (spellings := comma_spellings(text)):
            raise _ambiguous("rate", text, spellings)
        self.attempt(lambda: self.queue.set_partition(key, rate=text))
        reset = gettext("Reset the rate to the default.")
        self.changed(gettext("Set the rate to {value}.").format(value=rate) if rate else reset)

    def _read_setting(self, name: str) -> tuple[str, str | None]:
        """Return the tenant's key and a field's text, which is None to restore the default."""
        key, text = self.key, self.request.POST.get(name, "").strip()
        if key is None:
            raise ValidationError("partition", gettext("A tenant key is required."))
        return key, text if text and "default" not in self.request.POST else None

    def _configure(self, name: str, kind: type[Any], changed: str, reset: str) -> None:
        key, text = self._read_setting(name)
        value = None if text is None else _parse(text, kind, name)
        before = [(tenant.share, tenant.limit) for tenant in self.queue.partitions(key)]
        self.attempt(lambda: self.queue.set_partition(key, **{name: value}))
        with suppress(*OUTAGE_ERRORS):  # The value is saved even if it can't be read back.
            if before == [(tenant.share, tenant.limit) for tenant in self.queue.partitions(key)]:
                self.notify(gettext("The setting already has this value."))
                return
        self.changed(reset if value is None else changed.format(value=number(value)))

    def requeue(self) -> None:
        ids = self.request.POST.getlist("id")
        if not ids:
            self._requeue_all()
        elif result := self.attempt(lambda: self.queue.requeue(ids)):
            n = result if isinstance(result, int) else len(result)
            self.changed(ACTIONS["requeue"].result(n), ids=result)
            self._warn_about(result)
        else:
            self.notify(gettext("The job has already been requeued or discarded."))

    def _requeue_all(self) -> None:
        result, detail = self.attempt(self._requeue_until_timeout), ""
        requeued, skipped = (
            (result, 0) if isinstance(result, int) else (len(result), result.skipped)
        )
        if requeued:
            with suppress(*OUTAGE_ERRORS):  # They are requeued even if the rest can't be counted.
                if n := count_failed(self.queue):
                    detail = ngettext("%s failed job remains.", "%s failed jobs remain.", n)
                    detail %= capped_count(n)
            self.changed(ACTIONS["requeue"].result(requeued), detail)
        elif not skipped:
            self.notify(gettext("There are no failed jobs to requeue."))
        self._warn_about(result)

    def _requeue_until_timeout(self) -> Requeued:
        """If time runs out, the batches wait a minute for the user's next click."""
        operation, result = Requeue.paged(self.queue), Requeued()
        deadline = monotonic() + REQUEUE_SECONDS
        with count_progress(lambda: len(result)):
            for ids in pages_to_requeue(failed_jobs(self.queue), sys.maxsize, result):
                if result and monotonic() >= deadline:
                    return result
                result.add(operation.selected(self.queue, ids))
        operation.end([self.queue])
        return result

    def _warn_about(self, result: Requeued | int) -> None:
        if isinstance(result, Requeued):
            if result.skipped:
                self.notify(cancelled_message(result.skipped), messages.WARNING)
            if result.without_callback:
                self.notify(no_callback_message(result.without_callback), messages.WARNING)

    def cancel(self) -> None:
        ids, detail = self.request.POST.getlist("id"), ""
        if not ids:
            self.notify(gettext("Select the jobs to cancel first."), messages.WARNING)
            return
        result = self.attempt(lambda: self.queue.cancel(ids))
        n = result if isinstance(result, int) else len(result)
        if not self.interrupted_by and (missed := len(set(ids)) - n):
            detail = ngettext(
                "%s job was already running, finished or cancelled.",
                "%s jobs were already running, finished or cancelled.",
                missed,
            ) % number(missed)
        if n:
            text = ngettext("Cancelled %s job.", "Cancelled %s jobs.", n)
            self.changed(text % number(n), detail, result)
        else:
            self.notify(gettext("No jobs were cancelled.") + f" {detail}")

    def force_stop(self) -> None:
        self.stop(force=True)

    def stop(self, *, force: bool = False) -> None:
        job_id = self.request.POST.get("id", "")
        if (result := self.queue.stop(job_id, force=force)) is None:
            self.notify(gettext("The job had already ended."))
        elif result == "cancelled":
            self.changed(gettext("Cancelled 1 job."), ids=[job_id])
        elif (job := self.queue.find(job_id)) and job.stopped:
            self.changed(gettext("Stopped 1 job."), ids=[job_id])
        elif force:
            self.changed(gettext("Requested a forced stop."), ids=[job_id])
        else:
            detail = gettext("A job that doesn't check for this runs until it ends.")
            self.changed(gettext("Asked a job to stop."), detail, [job_id])

    def cancel_batch(self) -> None:
        batch = self.queue.find_batch(self.request.POST.get("id", ""))
        if batch is None or batch.finished_at is not None:
            self.notify(gettext("The batch had already finished."))
            return
        self.attempt(lambda: self.queue.cancel_batch(batch.id))
        self.changed(gettext("Cancelled batch {id}.").format(id=batch.id))


def count_failed(queue: Queue) -> int:
    """Count the failed jobs that a bulk requeue would take, up to a limit."""
    rows = failed_jobs(queue).exclude(is_cancelled()).values("seq")[: MAX_HISTORY_COUNT + 1]
    return Store(queue.config.database).with_retries(rows.count)


def _parse(text: str, kind: type[Number], name: str) -> Number:
    """Parse a number from a form. The queue checks its range."""
    try:
        return parse_number(text, kind, thousand_separator=get_format("THOUSAND_SEPARATOR"))
    except AmbiguousNumberError as error:
        raise _ambiguous(name, text, error.spellings) from error
    except ValueError as error:
        if kind is int:
            message = gettext("Must be an integer, not {value}.")
        else:
            message = gettext("Must be a number, not {value}.")
        raise ValidationError(name, message.format(value=markup.plain_name(text))) from error


def _ambiguous(name: str, text: str, spellings: list[Any]) -> ValidationError:
    message = gettext("{value} is ambiguous. Write {spellings}.")
    message = message.format(value=markup.plain_name(text), spellings=get_text_list(spellings))
    return ValidationError(name, message)
