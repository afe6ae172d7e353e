"""The base classes of the views that change a queue, and then report and log the result."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from django.contrib import messages
from django.db import Error
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext, gettext_lazy, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.outcomes import may_have_been_applied, report_unchanged
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.returning import page_to_return_to, return_after_login, safe_url
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError, VTRRError
from vtrr_django.models import QueueState

T = TypeVar("T")

logger = logging.getLogger("vtrr_django")

MAX_LOGGED_IDS: Final = 20

_INTERRUPTED: Final = gettext_lazy("An error then interrupted the action.")


class BaseActionView(QueueView):
    """A view that changes a queue or tenant, then reports and logs the change.

    Attributes:
        earlier_result: What the previous requests of the same action have done.
    """

    earlier_result = ""
    interrupted_by: VTRRError | None = None
    _attempted = ""
    _attempted_ids: Sequence[str] = ()

    @property
    def key(self) -> str | None:
        """The tenant in the form, or None for the whole queue."""
        return self.request.POST.get("partition")

    def attempt(
        self, description: str, operation: Callable[[], T], ids: Sequence[str] = ()
    ) -> T | int:
        """Return an operation's result or, if it fails partway, the number of changes it made.

        :meth:`report_error` logs the ``description`` and ``ids`` if the result is unknown.
        """
        self._attempted, self._attempted_ids = description, ids
        try:
            return operation()
        except (*OUTAGE_ERRORS, ValidationError) as error:
            if error.done:
                self.interrupted_by = error
                return error.done
            if not may_have_been_applied(error):
                self._attempted = ""
            raise

    def report_error(self, error: VTRRError) -> None:
        """Report an error that has ended the action, before, during or after its attempt."""
        if self._attempted:
            message = f"{self._attempted} {gettext('The result is unknown.')}"
            self.log(message, self._attempted_ids)
            advice = gettext("Check whether it took effect before you try again.")
            self.notify(f"{self.earlier_result} {message} {advice} {error}".strip(), messages.ERROR)
        elif self.earlier_result:
            self.notify(f"{self.earlier_result} {_INTERRUPTED} {error}", messages.ERROR)
        else:
            report_unchanged(self.request, error)

    def changed(self, message: str, detail: str = "", ids: Sequence[str] | int = ()) -> None:
        """Report and log a change. ``detail`` is only displayed, and ``ids`` are only logged."""
        self.log(message, ids)
        self.report(f"{message} {detail}".strip())

    def log(self, message: str, ids: Sequence[str] | int = ()) -> None:
        self._attempted = ""
        if ids and not isinstance(ids, int):
            text = ngettext("Job ID: %s.", "Job IDs: %s.", len(ids))
            message += " " + text % markup.listing(list(ids[:MAX_LOGGED_IDS]), len(ids))
        if self.interrupted_by is not None:
            message += f" {self._describe_interruption(self.interrupted_by)}"
        self.write_log(message if self.key is None else self._with_subject(message))

    def write_log(self, message: str) -> None:
        """Add an entry to the admin's log. Its database may be the one that has just failed."""
        request, name = self.request, self.queue.name
        try:
            self.model_admin.log_change(request, QueueState(queue=name), message)
        except Error:
            text = "Could not add an action of user %s in queue %s to the admin's log: %s"
            logger.exception(text, request.user.pk, name, message)

    def report(self, message: str) -> None:
        if (error := self.interrupted_by) is None:
            self.notify(message, messages.SUCCESS)
        else:
            self.notify(f"{message} {self._describe_interruption(error)} {error}", messages.ERROR)

    def _describe_interruption(self, error: VTRRError) -> str:
        if may_have_been_applied(error):
            return gettext("An error then interrupted the action, which may have done more.")
        return str(_INTERRUPTED)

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
        """The page that the form names, the one that has the form, or else the queue's page."""
        named = safe_url(self.request, self.request.POST.get("next", ""))
        return named or page_to_return_to(self.request) or self.links.queue(self.queue.name)

    def redirect_back(self) -> HttpResponse:
        return HttpResponseRedirect(self.back_url)


class ButtonView(BaseActionView):
    """A view that handles a button and has no page of its own."""

    def get(self, request: HttpRequest, **kwargs: str) -> HttpResponse:
        return return_after_login(request, self.links.url(QueueState, "changelist"))
