"""A view that saves a row and enqueues in one transaction. Only the guide's project imports it."""

import os
import signal
from contextlib import ExitStack, suppress
from functools import partial
from unittest.mock import patch

from django.contrib.auth import get_user_model
from django.contrib.auth.decorators import login_required
from django.db import transaction
from django.http import HttpResponse
from uploads.models import Upload

from tests.chaos.guide_atomic_ledger import AFTER_COMMIT, AFTER_PUSH, BATCH_SIZE
from tests.chaos.guide_workload import record
from vtrr_django import get_queue
from vtrr_django.models import UnsentJob

queue = get_queue("default")


class RollbackError(Exception):
    pass


@queue.task
def process_part(self, number, part):
    record("part started", number, part)
    Upload.objects.get(number=number)
    record("part ended", number, part)


@queue.task
def call_back(self, batch, number):
    record("called back", number, batch["completed"])


@login_required
def upload(request, number):
    record("received", number)
    ids, point = [], request.POST["kill"]

    def note(what, *words):
        record(what, number, *words, UnsentJob.objects.filter(job_id__in=ids).exists())

    def die():
        note("web killed", point)
        os.kill(os.getpid(), signal.SIGKILL)

    with ExitStack() as stack, suppress(RollbackError), transaction.atomic():
        if point == AFTER_COMMIT:
            transaction.on_commit(die)
        elif point:
            stack.enter_context(_interrupt_push(die, after=point == AFTER_PUSH))
        Upload.objects.create(number=number, content=request.FILES["file"].read())
        ids += _enqueue(request.user.pk, number, request.POST["kind"])
        transaction.on_commit(partial(note, "on commit"))
        if request.POST["rolls_back"] == "true":
            raise RollbackError
    return HttpResponse()


def _enqueue(user_id, number, kind):
    if kind == "batch":
        with queue.batch(then=call_back, kwargs={"number": number}):
            parts = [{"args": [number, part]} for part in range(BATCH_SIZE)]
            return process_part.queue(user_id, parts)
    options = {}
    if kind == "ordered":
        # A killed process's commit may still be on its way, and must not be overtaken.
        get_user_model().objects.select_for_update().get(pk=user_id)
        options = {"lock": "uploads", "ordered": True}
    return [process_part.using(partition_key=user_id, **options).enqueue(number, 0)]


def _interrupt_push(die, *, after):
    """Call ``die`` just before or after the write to Redis. A process serves one request."""
    push = queue.engine.enqueue

    def interrupted(*arguments):
        if after:
            push(*arguments)
        die()

    return patch.object(queue.engine, "enqueue", interrupted)
