"""Start, continue, stop and display a bulk action."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any, Final

from django.contrib import messages
from django.contrib.admin.models import LogEntry
from django.contrib.auth import get_user_model
from django.core import signing
from django.core.exceptions import PermissionDenied
from django.db import router
from django.http import (
    HttpRequest,
    HttpResponse,
    HttpResponseBase,
    HttpResponseRedirect,
    JsonResponse,
)
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.bulk import audit_log, chunks, confirmation, progress
from vtrr_django.admin.bulk.actions import (
    ACTIONS,
    cancelled_message,
    no_callback_message,
    skip_reason,
    skipped_message,
)
from vtrr_django.admin.links import admin_url
from vtrr_django.admin.outcomes import may_have_been_applied, report_unchanged
from vtrr_django.admin.rendering import AdminView, outage_page, render
from vtrr_django.admin.returning import page_to_return_to, return_after_login
from vtrr_django.admin.search import Selection
from vtrr_django.exceptions import OUTAGE_ERRORS, VTRRError
from vtrr_django.models import BulkAction

_AUTOSTART_KEY: Final = "vtrr_django.run"
"""The session key that makes the next progress page continue by itself, once.

This isn't in the URL, because a link, a bookmark or a restored tab must not resume an action.
"""

AUTOSTART_MAX_AGE: Final = 60.0


class BulkActionView(AdminView):
    """``run/`` starts a confirmed action. ``run/<log entry ID>/`` shows or continues it."""

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        if not self.model_admin.has_requeue_permission(request):
            raise PermissionDenied
        try:
            return super().dispatch(request, *args, **kwargs)
        except BulkAction.DoesNotExist:
            text = gettext(
                "This action can no longer be continued. Select any remaining jobs again."
            )
            logged = audit_log.read(kwargs.get("number", 0))
            messages.error(request, f"{text} {logged}".strip())
            return self._redirect(self._list_url())
        except OUTAGE_ERRORS as error:
            if request.accepts("text/html"):
                return outage_page(self.model_admin, request, error)
            return JsonResponse({"trouble": _retry_message(error)})

    def get(self, request: HttpRequest, number: int | None = None) -> HttpResponse:
        if number is None:
            return return_after_login(request, self._list_url())
        run = progress.find(number)
        users = get_user_model()._base_manager.using(router.db_for_read(LogEntry))
        clicked, clicked_at = request.session.get(_AUTOSTART_KEY, (None, 0.0))
        if clicked == number:
            del request.session[_AUTOSTART_KEY]
        context = {
            **_progress_bar(run),
            "title": ACTIONS[run.action].label,
            "run": run,
            "owner": users.filter(pk=run.user).first(),
            "is_owner": run.user == str(request.user.pk),
            "results": [(level > messages.SUCCESS, text) for level, text in _results(run)],
            "autostart": clicked == number and 0 <= time.time() - clicked_at <= AUTOSTART_MAX_AGE,
        }
        return render(self.model_admin, request, "vtrr_django/admin/bulk_progress.html", context)

    def post(self, request: HttpRequest, number: int | None = None) -> HttpResponse:
        try:
            run = confirmation.read(request) if number is None else progress.find(number)
        except signing.SignatureExpired:
            return self._reject(gettext("This confirmation has expired. Select the jobs again."))
        except signing.BadSignature:
            return self._reject(gettext("This confirmation is not valid. Select the jobs again."))
        if run.user != str(request.user.pk):
            return self._reject(
                gettext("Only the user who started this action can continue or stop it.")
            )
        run = progress.start(run) if run._state.adding else run
        already_ended, error = not run.running, self._process(run)
        if run.running or error:
            return self._report_progress(run, error)
        for level, text in _results(run):
            if already_ended and level == messages.SUCCESS:
                messages.info(request, gettext("This action had already ended. %s") % text)
            else:
                messages.add_message(request, level, text)
        return self._redirect(self._list_url(run.list_query))

    def _process(self, run: BulkAction) -> str:
        """Continue or stop the action. Return an error message if that was interrupted."""
        try:
            try:
                if "stop" in self.request.POST:
                    chunks.stop(run)
                elif run.running:
                    chunks.advance(run)
            finally:
                progress.log(run)
        except VTRRError as error:
            unknown = gettext("The result for the next jobs is unknown.")
            text = _retry_message(error)
            return f"{unknown} {text}" if may_have_been_applied(error) else text
        return ""

    def _report_progress(self, run: BulkAction, error: str) -> HttpResponse:
        if not self.request.accepts("text/html"):
            return JsonResponse({**_progress_bar(run), "trouble": error})
        if error:
            messages.error(self.request, error)
        self.request.session[_AUTOSTART_KEY] = [run.log_entry, time.time()]
        site = self.model_admin.admin_site
        return HttpResponseRedirect(admin_url(site, "failedjob_progress", run.log_entry))

    def _reject(self, error: str) -> HttpResponse:
        report_unchanged(self.request, error)
        return self._redirect(page_to_return_to(self.request) or self._list_url())

    def _list_url(self, query: str = "") -> str:
        url = admin_url(self.model_admin.admin_site, "failedjob_changelist")
        return f"{url}?{query}" if query else url

    def _redirect(self, url: str) -> HttpResponse:
        if self.request.accepts("text/html"):
            return HttpResponseRedirect(url)
        return JsonResponse({"location": url})  # Following a redirect would consume the messages.


def _retry_message(error: VTRRError) -> str:
    return gettext("%(error)s. Click Continue to try again.") % {"error": str(error).rstrip(".")}


def _progress_bar(run: BulkAction) -> dict[str, Any]:
    text = ngettext(
        "Processed %(done)s of %(count)s failed job.",
        "Processed %(done)s of %(count)s failed jobs.",
        run.total,
    )
    return {
        "percent": min(99, run.visited * 100 // (run.total + sum(run.excluded.values()))),
        "text": text % {"count": markup.number(run.total), "done": markup.number(run.total_done)},
    }


def _results(run: BulkAction) -> Iterator[tuple[int, str]]:
    """Yield the level and text of each message about an action that has ended."""
    action = ACTIONS[run.action]
    if run.state == BulkAction.STOPPED:
        text = ngettext(
            "Stopped after %(done)s of %(count)s failed job.",
            "Stopped after %(done)s of %(count)s failed jobs.",
            run.total,
        )
        counts = {"count": markup.number(run.total), "done": markup.number(run.total_done)}
        yield messages.SUCCESS, text % counts
    else:
        yield messages.SUCCESS, action.result(run.total_done)
    for queue, n in sorted(run.skipped.items()):
        fallback = gettext("Queue %s was not configured for this database at the time.") % queue
        reason = skip_reason(queue, progress.store_of(run).alias) or fallback
        yield messages.ERROR, f"{skipped_message(n)} {reason}"
    if cancelled := Selection.from_json(run.selection).cancelled:
        yield messages.WARNING, cancelled_message(cancelled)
    if run.without_callback:
        yield messages.WARNING, no_callback_message(run.without_callback)
    if run.state != BulkAction.DONE:
        return
    skipped = sum(n for queue, n in run.skipped.items() if queue in run.selected)
    missing = max(0, run.total - run.total_done - skipped)
    if errors := min(run.errors, missing):
        text = ngettext(
            "Skipped %s failed job that has invalid data or was locked by another process.",
            "Skipped %s failed jobs that have invalid data or were locked by another process.",
            errors,
        )
        yield messages.WARNING, text % markup.number(errors)
    if gone := missing - errors:
        text = ngettext(
            "%s failed job had already been requeued, cancelled or discarded.",
            "%s failed jobs had already been requeued, cancelled or discarded.",
            gone,
        ) % markup.number(gone)
        cause = gettext("Either another user did that, or this action did before an interruption.")
        yield messages.WARNING, text if action.keeps_jobs else f"{text} {cause}"
