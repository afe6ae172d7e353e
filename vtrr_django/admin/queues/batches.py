"""The list of a queue's batches, and the page of one batch."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.queues.batch_members import MemberRows, take_shared_reasons
from vtrr_django.domain.estimates import Estimate
from vtrr_django.domain.job.batch_status import BatchStage, BatchStatus
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError
from vtrr_django.models import QueueState
from vtrr_django.queues.batches.reading import BatchReader
from vtrr_django.queues.estimates import estimate_batches

PER_PAGE: Final = 20


class BatchView(QueueView):
    """A view that shows batches."""

    def estimates(
        self, batches: Sequence[BatchStatus], context: dict[str, Any]
    ) -> Mapping[str, Estimate | None]:
        """Return the estimates, or report an outage. Batches can be shown without Redis."""
        try:
            return estimate_batches(self.queue, batches)
        except OUTAGE_ERRORS as error:
            context["error"] = str(error)
            return {}

    def row(self, batch: BatchStatus, estimates: Mapping[str, Estimate | None]) -> dict[str, Any]:
        state = "cancelling" if batch.cancel_requested_at else "unfinished"
        if batch.finished_at:
            state = "cancelled" if batch.cancel_requested_at else "finished"
        return {
            "name": batch.name and markup.name(batch.name),
            "created_at": markup.absolute_time(batch.created_at),
            "url": self.links.batch(batch.queue, batch.id),
            "tenant": self.names.html(batch.partition_key),
            "tenant_url": self.links.tenant(batch.queue, batch.partition_key),
            "state": markup.state_badge(state),
            "bar": markup.progress_bar(batch.total - batch.pending, batch.total),
            "cells": {
                gettext("Estimated time left"): markup.time_left(estimates.get(batch.id)),
                gettext("Completed"): markup.number(batch.completed),
                gettext("Failed"): markup.number(batch.failed),
                gettext("Cancelled"): markup.number(batch.cancelled),
            },
        }


class BatchListView(BatchView):
    """Show one page of batches, newest first."""

    def get(self, request: HttpRequest) -> HttpResponse:
        key, before = (request.GET.get(name) or None for name in ("partition", "before"))
        context: dict[str, Any] = {"title": gettext("Batches"), "key": key}
        try:
            context["key"] = key = self.filtered_key()
            found = self.queue.batches(
                key, unfinished="unfinished" in request.GET, before=before, limit=PER_PAGE + 1
            )
        except (*OUTAGE_ERRORS, ValidationError) as error:
            found, context["error"] = [], str(error)
        estimates = self.estimates(found, context)
        self.names.load([batch.partition_key for batch in found])
        context["batches"] = [self.row(batch, estimates) for batch in found[:PER_PAGE]]
        context["last"] = found[PER_PAGE - 1].id if found[PER_PAGE:] else ""
        return self.render("batches.html", context)


def _stage_row(stage: BatchStage) -> dict[str, Any]:
    counts = stage.completed, stage.failed, stage.cancelled, stage.pending
    return {
        "task": markup.name(stage.task_name or None),
        "bar": markup.progress_bar(stage.total - stage.pending, stage.total),
        "counts": list(map(markup.number, counts)),
    }


class BatchDetailView(BatchView):
    """Show a batch with its first pending and failed members."""

    def get(self, request: HttpRequest, batch_id: str) -> HttpResponse:
        context: dict[str, Any] = {"title": gettext("Batch %(id)s") % {"id": batch_id}}
        context["list_url"] = self.links.url(QueueState, "batches", self.queue.name)
        try:
            if (batch := self.queue.find_batch(batch_id)) is None:
                raise Http404(gettext("This batch does not exist. It may have been pruned."))
            if batch.name:
                context["title"] = gettext("Batch %(id)s") % {"id": markup.plain_name(batch.name)}
            self.names.load([batch.partition_key])
            context |= self.row(batch, self.estimates([batch], context))
            context["stages"] = [_stage_row(one) for one in self.queue.batch_stages(batch.id)]
            context["has_lost_callback"] = BatchReader(self.queue).has_lost_callback(batch)
            context |= {"batch": batch, **self._members(batch, context.get("error", ""))}
        except ValidationError as error:
            raise Http404(str(error)) from error
        except OUTAGE_ERRORS as error:
            context["error"] = str(error)
            return self.render("batch.html", context)
        context["cells"] |= {
            gettext("Pending"): markup.number(batch.pending),
            gettext("Run"): markup.number(batch.run),
            gettext("Created at"): context["created_at"],
            gettext("Finished at"): markup.absolute_time(batch.finished_at),
        }
        context["callback"] = markup.name(batch.callback)
        return self.render("batch.html", context)

    def _members(self, batch: BatchStatus, error: str) -> dict[str, Any]:
        rows = MemberRows(self, batch.id)
        rows.error = error
        pending = rows.pending()
        sections = [
            {
                "heading": heading,
                "jobs": jobs,
                "more": count > len(jobs) and markup.number(count - len(jobs)),
            }
            for heading, jobs, count in (
                (gettext("Failed jobs"), rows.failed(), batch.failed),
                (gettext("Pending jobs"), pending, batch.pending),
            )
            if jobs
        ]
        context = {
            "sections": sections,
            "reasons": take_shared_reasons(pending),
            "error": rows.error,
        }
        if not batch.cancel_requested_at and any(row.get("state") == "leased" for row in pending):
            context["state"] = markup.state_badge("running")
        return context
