"""What the buttons of the queue pages do: each is a POST, has its permission, and says it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from time import monotonic
from typing import Any, Final, TypeVar

from django.contrib import messages
from django.http import (
    Http404,
    HttpRequest,
    HttpResponse,
    HttpResponseRedirect,
)
from django.utils.formats import get_format
from django.utils.text import get_text_list
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import bulk
from vtrr_django.admin.links import back
from vtrr_django.admin.markup import counted, listing, number, spoken
from vtrr_django.admin.permissions import PURGE, REQUEUE, STEER
from vtrr_django.admin.visit import Visit
from vtrr_django.conf.numbers import AmbiguousNumberError, Number, parse_number
from vtrr_django.engines.sql.store import Store
from vtrr_django.exceptions import ValidationError, VTRRError, so_far
from vtrr_django.queues.overview import TROUBLE, at_a_glance
from vtrr_django.queues.queue import Queue

REQUEUE_SECONDS: Final = 5.0
"""How long one click requeues; what is left then needs another."""

REQUEUE_BATCH: Final = 1000

_LONGEST_NUMBER = 18

_TROUBLE: Final = (*TROUBLE, ValidationError)

MOST_NAMED: Final = 20
"""Job ids that an entry of the admin's log names."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Done:
    """What an action did.

    Attributes:
        told: the message for the user, without the name of the queue or tenant.
        logged: what is written down; "": nothing was changed.
        stopped: what stopped it half way; None: it was done to its end.
        level: of the message.
    """

    told: str
    logged: str = ""
    stopped: VTRRError | None = None
    level: int = messages.SUCCESS


def _no_change(told: str) -> Done:
    return Done(told=told, level=messages.INFO)


T = TypeVar("T")


def _as_far_as_it_goes(verb: Callable[[], T]) -> tuple[T | int, VTRRError | None]:
    """Return what a verb returns, or how much it had done when an error stopped it, and that.

    Raises:
        StoreUnavailable, ConfigurationError, ValidationError: nothing was done.
    """
    try:
        return verb(), None
    except _TROUBLE as error:
        if not error.done:
            raise
        return error.done, error


# -- the verbs ---------------------------------------------------------------------


def _pause(queue: Queue, visit: Visit) -> Done:
    key = _key(visit)
    if _is_paused(queue, key):
        return _no_change(gettext("Already paused."))
    _, stopped = _as_far_as_it_goes(lambda: queue.pause(key))
    told = gettext("Paused. Running jobs will finish. No new jobs will start.")
    return Done(told=told, logged=gettext("Paused."), stopped=stopped)


def _resume(queue: Queue, visit: Visit) -> Done:
    key = _key(visit)
    if not _is_paused(queue, key):
        return _no_change(gettext("Not paused, so there is nothing to resume."))
    _, stopped = _as_far_as_it_goes(lambda: queue.resume(key))
    return Done(told=gettext("Resumed."), logged=gettext("Resumed."), stopped=stopped)


def _reclaim(queue: Queue, visit: Visit) -> Done:
    back, stopped = _as_far_as_it_goes(queue.reclaim_and_dispatch)
    with suppress(*TROUBLE):  # what is counted is kept for the next time
        queue.measure()
    if not back:
        return _no_change(gettext("There are no expired leases to reclaim."))
    told = ngettext(
        "Reclaimed %(count)s expired lease.", "Reclaimed %(count)s expired leases.", back
    ) % {"count": number(back)}
    return Done(told=told, logged=told, stopped=stopped)


def _requeue(queue: Queue, visit: Visit) -> Done:
    ids = visit.request.POST.getlist("id")
    if ids:
        requeued, stopped = _as_far_as_it_goes(lambda: queue.requeue(ids))
        if not requeued:
            return _no_change(gettext("The job has already been requeued or discarded."))
        told = bulk.REQUEUE.done(_count(requeued))
        return Done(told=told, logged=_with_ids(told, requeued), stopped=stopped)
    return _requeue_all(queue)


def _requeue_all(queue: Queue) -> Done:
    store = Store(queue.config.database)
    queue.archive()  # so that the dead letters on their way count
    requeued, stopped = _as_far_as_it_goes(lambda: _requeue_some(queue, _failed(queue, store)))
    if not requeued:
        return _no_change(gettext("There are no failed jobs to requeue."))
    told = logged = bulk.REQUEUE.done(requeued)
    left = 0
    with suppress(*TROUBLE):  # they are requeued, whatever becomes of this look
        left = _failed(queue, store)
    if left:
        told += " " + ngettext(
            "%(count)s failed job remains.", "%(count)s failed jobs remain.", left
        ) % {"count": counted(left)}
    return Done(told=told, logged=logged, stopped=stopped)


def _requeue_some(queue: Queue, most: int) -> int:
    """Requeue dead letters for a while; return how many.

    Not more than there were: those that fail again meanwhile would go round and round.
    """
    end, requeued = monotonic() + REQUEUE_SECONDS, 0
    with so_far(lambda: requeued):
        while requeued < most and monotonic() < end:
            some = len(queue.requeue(limit=min(REQUEUE_BATCH, most - requeued)))
            requeued += some
            if not some:
                break
    return requeued


def _set_share(queue: Queue, visit: Visit) -> Done:
    return _configure(
        queue,
        visit,
        "share",
        float,
        changed=gettext("Set the share to {value}."),
        reset=gettext("Reset the share to the default."),
    )


def _set_limit(queue: Queue, visit: Visit) -> Done:
    return _configure(
        queue,
        visit,
        "limit",
        int,
        changed=gettext("Set the concurrency limit to {value}."),
        reset=gettext("Reset the concurrency limit to the default."),
    )


def _configure(
    queue: Queue, visit: Visit, name: str, kind: type[Any], *, changed: str, reset: str
) -> Done:
    key, given = _needed_key(visit), _given(visit, name)
    value = None if given is None else _parsed(given, kind, name)
    before = _settings_of(queue, key)
    _, stopped = _as_far_as_it_goes(lambda: queue.set_partition(key, **{name: value}))
    with suppress(*TROUBLE):  # it is set, whatever becomes of this look
        if before == _settings_of(queue, key):
            return _no_change(gettext("The setting already has this value."))
    told = reset if value is None else changed.format(value=number(value))
    return Done(told=told, logged=told, stopped=stopped)


def _cancel(queue: Queue, visit: Visit) -> Done:
    ids = visit.request.POST.getlist("id")
    if not ids:
        return Done(told=gettext("Select the jobs to cancel first."), level=messages.WARNING)
    cancelled, stopped = _as_far_as_it_goes(lambda: queue.cancel(ids))
    left = len(dict.fromkeys(ids)) - len(cancelled) if isinstance(cancelled, list) else 0
    why = ""
    if left:
        why = " " + ngettext(
            "%(count)s job was already running, finished or cancelled.",
            "%(count)s jobs were already running, finished or cancelled.",
            left,
        ) % {"count": number(left)}
    if not cancelled:
        return _no_change(gettext("No jobs were cancelled.") + why)
    n = _count(cancelled)
    told = ngettext("Cancelled %(count)s job.", "Cancelled %(count)s jobs.", n) % {
        "count": number(n)
    }
    return Done(told=told + why, logged=_with_ids(told, cancelled), stopped=stopped)


VERBS: Final[Mapping[str, tuple[str, Callable[[Queue, Visit], Done]]]] = {
    "pause": (STEER, _pause),
    "resume": (STEER, _resume),
    "reclaim": (STEER, _reclaim),
    "share": (STEER, _set_share),
    "limit": (STEER, _set_limit),
    "requeue": (REQUEUE, _requeue),
    "cancel": (PURGE, _cancel),
}
"""By the last step of the address: the permission, and what is done."""


# -- views -------------------------------------------------------------------------


def do(model_admin: Any, request: HttpRequest, name: str, verb: str) -> HttpResponse:
    """Do what a button says, and lead back to its page."""
    if verb not in VERBS:
        raise Http404(gettext("Unknown action: %(action)s") % {"action": verb})
    permission, act = VERBS[verb]
    visit = Visit(model_admin, request, name, permission)
    if request.method == "POST":
        _carry_out(visit, act)
    else:  # the log-in page leads here when a session had ended
        messages.info(request, gettext("Nothing was changed. Click the button again."))
    return HttpResponseRedirect(back(request, visit.links.to("detail", name)))


def purge(model_admin: Any, request: HttpRequest, name: str) -> HttpResponse:
    """Ask whether so many jobs are to be removed; then remove them.

    Where more wait by then it asks again, now also whether all that has come since may go: the
    number on a page that somebody reads never catches up with a queue that grows.
    """
    visit = Visit(model_admin, request, name, PURGE)
    key = _key(visit) if request.method == "POST" else request.GET.get("key")
    trouble, ready, scheduled, grew = "", 0, 0, False
    try:
        ready, scheduled = _waiting(visit.queue, key)
    except _TROUBLE as error:
        trouble = str(error)
    if request.method == "POST":
        asked = _asked(visit)
        if trouble:
            messages.error(request, gettext("Nothing was changed. %(error)s") % {"error": trouble})
            return HttpResponseRedirect(back(request, visit.links.to("detail", name)))
        agreed = asked is not None and "since" in request.POST
        if agreed or ready + scheduled <= (asked or 0):
            _carry_out(visit, _purge)
            return HttpResponseRedirect(back(request, visit.links.to("detail", name)))
        grew = asked is not None
        warning = (
            gettext("Nothing was purged because more jobs have arrived. Confirm the new number.")
            if grew
            else gettext("Nothing was purged. Confirm the purge first.")
        )
        messages.warning(request, warning)
    return _question(visit, key, ready, scheduled, {"trouble": trouble, "grew": grew})


def _question(
    visit: Visit, key: str | None, ready: int, scheduled: int, more: Mapping[str, Any]
) -> HttpResponse:
    """Return the page that asks whether to purge, and names the number."""
    name, links, waiting = visit.queue.name, visit.links, ready + scheduled
    visit.names.load([key])
    context: dict[str, Any] = {
        **more,
        "key": key,
        "key_name": None if key is None else visit.names.html(key),
        "jobs": number(waiting),
        "ready": number(ready),
        "scheduled": number(scheduled),
        "seen": str(waiting),
        "waiting": waiting,
        "cancel_url": links.to("detail", name) if key is None else links.partition(name, key),
    }
    return visit.render("purge.html", gettext("Purge waiting jobs"), context)


def _asked(visit: Visit) -> int | None:
    """Return about how many jobs the user was asked; None: about none."""
    seen = visit.request.POST.get("seen", "")
    return int(seen[:_LONGEST_NUMBER]) if seen.isascii() and seen.isdecimal() else None


def _purge(queue: Queue, visit: Visit) -> Done:
    key = _key(visit)
    removed, stopped = _as_far_as_it_goes(lambda: queue.purge(key))
    if not removed:
        return _no_change(gettext("There are no waiting jobs to purge."))
    told = logged = ngettext(
        "Purged %(count)s waiting job.", "Purged %(count)s waiting jobs.", removed
    ) % {"count": number(removed)}
    if (since := removed - (_asked(visit) or 0)) > 0:
        told += " " + ngettext(
            "That is %(count)s more than the confirmation page showed.",
            "That is %(count)s more than the confirmation page showed.",
            since,
        ) % {"count": number(since)}
    return Done(told=told, logged=logged, stopped=stopped)


def _carry_out(visit: Visit, act: Callable[[Queue, Visit], Done]) -> None:
    try:
        done = act(visit.queue, visit)
    except _TROUBLE as error:
        messages.error(visit.request, gettext("Nothing was changed. %(error)s") % {"error": error})
        return
    key, told, logged, level = _key(visit), done.told, done.logged, done.level
    if done.stopped is not None:
        interrupted = gettext("An error then interrupted the action.")
        told, logged = f"{told} {interrupted} {done.stopped}", f"{logged} {interrupted}"
        level = messages.ERROR
    if key is None:
        told = gettext("Queue %(queue)s: %(message)s") % {
            "queue": visit.queue.name,
            "message": told,
        }
    else:
        visit.names.load([key])
        about = gettext("Tenant {tenant}: {message}")
        told = about.format(tenant=visit.names.text(key), message=told)
        logged = about.format(tenant=visit.names.text(key), message=logged)
    if done.logged:
        visit.log(logged)
    messages.add_message(visit.request, level, told)


# -- what they need ----------------------------------------------------------------


def _key(visit: Visit) -> str | None:
    """Return the partition a form is about; None: the whole queue."""
    key: str | None = visit.request.POST.get("partition")
    return key


def _needed_key(visit: Visit) -> str:
    key = _key(visit)
    if key is None:
        raise ValidationError("partition", gettext("A tenant key is required."))
    return key


def _given(visit: Visit, field: str) -> str | None:
    """Return what was entered; None: nothing, or that the default is wanted."""
    entered = str(visit.request.POST.get(field, "")).strip()
    return None if "default" in visit.request.POST or not entered else entered


def _parsed(entered: str, kind: type[Number], path: str) -> Number:
    """Parse a number from a form. The queue checks its range."""
    try:
        return parse_number(entered, kind, thousand_separator=get_format("THOUSAND_SEPARATOR"))
    except ValueError as error:
        spellings: list[Any] = error.spellings if isinstance(error, AmbiguousNumberError) else []
        if spellings:
            text = gettext("{value} is ambiguous. Write {spellings}.")
        elif kind is int:
            text = gettext("Must be an integer, not {value}.")
        else:
            text = gettext("Must be a number, not {value}.")
        problem = text.format(value=spoken(entered), spellings=get_text_list(spellings))
        raise ValidationError(path, problem) from error


def _is_paused(queue: Queue, key: str | None) -> bool:
    if key is None:
        return queue.depth().paused
    return any(one.paused for one in queue.partitions(key))


def _settings_of(queue: Queue, key: str) -> list[tuple[float, int | None]]:
    """Return the share and the limit in force; nothing for a partition that is unknown."""
    return [(one.share, one.limit) for one in queue.partitions(key)]


def _waiting(queue: Queue, key: str | None) -> tuple[int, int]:
    """Return how many jobs are ready and scheduled."""
    if key is None:
        stats = queue.depth()
        return stats.ready, stats.scheduled
    found = queue.partitions(key)
    return sum(one.ready for one in found), sum(one.scheduled for one in found)


def _failed(queue: Queue, store: Store) -> int:
    return at_a_glance(store, [queue.name])[queue.name].failed


def _count(jobs: list[str] | int) -> int:
    return jobs if isinstance(jobs, int) else len(jobs)


def _with_ids(message: str, ids: list[str] | int) -> str:
    """Add the first job IDs to a log message, if they are known."""
    if isinstance(ids, int):
        return message
    return ngettext("%(message)s Job ID: %(ids)s.", "%(message)s Job IDs: %(ids)s.", len(ids)) % {
        "message": message,
        "ids": listing(ids[:MOST_NAMED], len(ids)),
    }
