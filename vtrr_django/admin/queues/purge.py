"""Confirm and purge the waiting jobs of a queue or tenant."""

from __future__ import annotations

from typing import Any

from django.contrib import messages
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext, ngettext

from vtrr_django.admin.markup import number
from vtrr_django.admin.permissions import PURGE
from vtrr_django.admin.queues.actions import BaseActionView
from vtrr_django.admin.rendering import report_unchanged
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError
from vtrr_django.queues import unsent
from vtrr_django.queues.all_tenants import or_all


class PurgeView(BaseActionView):
    """Purge after the user has confirmed the number of jobs.

    If more have arrived, the page asks again and offers to include new jobs. Otherwise a growing
    queue could never be purged.
    """

    permissions = (PURGE,)

    def get(self, request: HttpRequest) -> HttpResponse:
        return self._confirm(request.GET.get("key"))

    def post(self, request: HttpRequest) -> HttpResponse:
        text = request.POST.get("seen", "")
        confirmed = text.isascii() and text.isdecimal()
        seen = int(text[:18]) if confirmed else 0
        try:
            if (confirmed and "since" in request.POST) or self.count() <= seen:
                self.purge(seen)
                return self.redirect_back()
        except (*OUTAGE_ERRORS, ValidationError) as error:
            report_unchanged(request, error)
            return self.redirect_back()
        if confirmed:
            warning = gettext(
                "Nothing was purged because more jobs have arrived. Confirm the new number."
            )
        else:
            warning = gettext("Nothing was purged. Confirm the purge first.")
        messages.warning(request, warning)
        return self._confirm(self.key, grew=confirmed)

    def count(self) -> int:
        """Return how many jobs the submitted form would delete."""
        return sum(self._count(self.key))

    def describe(self, key: str | None) -> dict[str, Any]:
        """Return the context that tells what will be deleted."""
        ready, scheduled = self._count(key)
        return {
            "key": key,
            "key_name": None if key is None else TenantNames([key]).html(key),
            "waiting": ready + scheduled,
            "ready": number(ready),
            "scheduled": number(scheduled),
        }

    def cancel_url(self, key: str | None) -> str:
        name = self.queue.name
        return self.links.queue(name) if key is None else self.links.tenant(name, key)

    def purge(self, seen: int) -> None:
        if n := self.attempt(lambda: self.queue.purge(or_all(self.key))):
            text = ngettext("Purged %s waiting job.", "Purged %s waiting jobs.", n)
            self.changed(text % number(n), describe_excess(n, seen))
        else:
            self.notify(gettext("There are no waiting jobs to purge."))

    def _count(self, key: str | None) -> tuple[int, int]:
        stats = [self.queue.depth()] if key is None else self.queue.partitions(key)
        ready, scheduled = (stats[0].ready, stats[0].scheduled) if stats else (0, 0)
        return ready + unsent.count(self.queue, key), scheduled

    def _confirm(self, key: str | None, *, grew: bool = False) -> HttpResponse:
        context: dict[str, Any] = {
            "title": gettext("Purge waiting jobs"),
            "grew": grew,
            "cancel_url": self.cancel_url(key),
        }
        try:
            context |= self.describe(key)
        except (*OUTAGE_ERRORS, ValidationError) as error:
            return self.render("purge.html", context | {"error": getattr(error, "problem", error)})
        return self.render("purge.html", context | {"jobs": number(context["waiting"])})


def describe_excess(purged: int, seen: int) -> str:
    """Return a sentence if more jobs were purged than the user has confirmed."""
    if purged <= seen:
        return ""
    return ngettext(
        "That is %s more than the confirmation page showed.",
        "That is %s more than the confirmation page showed.",
        purged - seen,
    ) % number(purged - seen)
