"""Confirm and erase a tenant."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext, ngettext

from vtrr_django.admin.markup import number
from vtrr_django.admin.permissions import PURGE, REQUEUE, STEER
from vtrr_django.admin.queues.changes import BaseActionView
from vtrr_django.domain.job.erasure import Erasure
from vtrr_django.domain.values import check_partition_key
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError
from vtrr_django.models import QueueState
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.erase import Eraser
from vtrr_django.queues.queue import Queue

ERASE_SECONDS: Final = 5.0


class EraseView(BaseActionView):
    """Erase a tenant for ``ERASE_SECONDS``, and return to the confirmation if anything is left."""

    permissions = (PURGE, REQUEUE, STEER)

    def get(self, request: HttpRequest) -> HttpResponse:
        key = _checked(request.GET.get("key"))
        self.names.load([key])
        context = {
            "title": gettext("Erase tenant"),
            "key": key,
            "key_name": self.names.html(key),
            "cancel_url": self.links.tenant(self.queue.name, key),
        }
        return self.render("erase.html", context)

    def post(self, request: HttpRequest) -> HttpResponse:
        key = _checked(self.key)
        url = self.links.url(QueueState, "erase", self.queue.name, key=key)
        try:
            eraser = Eraser([self.queue], key, ERASE_SECONDS, declared_queues().values())
            eraser.run()
            erasure = eraser.result(self.queue)
        except OUTAGE_ERRORS as error:
            text = gettext("An error interrupted the erasure.")
            self.notify(f"{text} {error}", messages.ERROR)
        else:
            others = list(_describe_other_queues(eraser, self.queue))
            text = " ".join([_describe(erasure, sum(map(len, eraser.running.values()))), *others])
            self.notify(text, messages.SUCCESS if erasure.done and not others else messages.WARNING)
            if erasure.done:
                url = self.links.queue(self.queue.name)
        # The entry outlives the tenant, so it has the key but no display name, job ID or error.
        self.write_log(gettext("Tenant {name}: {message}").format(name=key, message=text))
        return HttpResponseRedirect(url)


def _checked(key: str | None) -> str:
    try:
        return check_partition_key(key, "key", required=True)
    except ValidationError as error:
        raise Http404(str(error)) from error


def _describe(erasure: Erasure, running: int) -> str:
    if erasure.done:
        state = gettext("Erased from this queue.")
    elif running:
        state = ngettext(
            "Partly erased, and paused. Erase it again when its %s running job has finished.",
            "Partly erased, and paused. Erase it again when its %s running jobs have finished.",
            running,
        ) % number(running)
    else:
        state = gettext("Partly erased. Erase it again to continue.")
    deleted = gettext("Deleted jobs: {waiting} waiting, {completed} completed, {failed} failed.")
    return f"{state} " + deleted.format(
        waiting=number(erasure.waiting),
        completed=number(erasure.completed),
        failed=number(erasure.failed),
    )


def _describe_other_queues(eraser: Eraser, own: Queue) -> Iterator[str]:
    running = [queue for queue in eraser.running if queue is not own]
    for text, queues in (
        (gettext("It has running jobs in other queues: %s."), running),
        (gettext("It still has jobs or batches in other queues: %s."), eraser.unfinished),
        (gettext("These queues could not be checked: %s."), eraser.unavailable),
    ):
        if queues:
            yield text % ", ".join(queue.name for queue in queues)
