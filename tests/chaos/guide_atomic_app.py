"""Views for uploads in a transaction, and for an operator. Only the guide's project imports it."""

import os
import signal
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from unittest.mock import patch

from django.contrib.auth import get_user_model
from django.contrib.auth.decorators import login_required
from django.core.cache import cache
from django.db import transaction
from django.http import HttpResponse, JsonResponse
from uploads.models import Upload

from tests.chaos.guide_atomic_ledger import AFTER_COMMIT, AFTER_PUSH, BATCH_SIZE, CALLBACK
from tests.chaos.guide_workload import hold_if_requested, record
from vtrr_django import current_job, get_queue

queue = get_queue("default")


class RollbackError(Exception):
    pass


@contextmanager
def _recorded(number, part):
    job = current_job()
    leased_at = job.lease_expires_at.timestamp() - queue.config.lease_seconds
    record("part started", number, part, job.id, leased_at)
    try:
        yield
    except BaseException:
        record("part raised", number, part)
        raise
    record("part ended", number, part)


@queue.task
def process_part(self, number, part, label):
    with _recorded(number, part):
        Upload.objects.get(number=number)
        hold_if_requested(label)


@queue.task
def call_back(self, batch, number):
    with _recorded(number, CALLBACK):
        record("called back", number, current_job().id, batch)


@login_required
def operate(request):
    match request.POST["action"]:
        case "clear cache":
            result = cache.clear()
        case "cancel":
            result = queue.cancel(request.POST["id"])
        case "pause" | "resume" | "purge" as action:
            user = get_user_model().objects.get(username=request.POST["user"])
            result = getattr(queue, action)(user.pk)
    return JsonResponse({"result": result})


@login_required
def upload(request, number):
    record("received", number)
    point = request.POST["kill"]

    def die():
        record("web killed", number, point)
        os.kill(os.getpid(), signal.SIGKILL)

    with ExitStack() as stack, suppress(RollbackError), transaction.atomic():
        if point == AFTER_COMMIT:
            transaction.on_commit(die)
        elif point:
            stack.enter_context(_interrupt_push(die, after=point == AFTER_PUSH))
        Upload.objects.create(number=number, content=request.FILES["file"].read())
        ids = _enqueue(request.user, number, request.POST["kind"])
        transaction.on_commit(partial(record, "on commit", number, ids))
        if request.POST["rolls_back"] == "true":
            raise RollbackError
    return HttpResponse()


def _enqueue(user, number, kind):
    label = f"{user.username}-{kind}"
    if kind == "batch":
        with queue.batch(then=call_back, partition_key=user.pk, kwargs={"number": number}):
            parts = [{"args": [number, part, label]} for part in range(BATCH_SIZE)]
            return process_part.queue(user.pk, parts)
    options = {}
    if kind == "ordered":
        # A killed process's commit may still be on its way, and must not be overtaken.
        get_user_model().objects.select_for_update().get(pk=user.pk)
        options = {"lock": "uploads", "ordered": True}
    return [process_part.using(partition_key=user.pk, **options).enqueue(number, 0, label)]


def _interrupt_push(die, *, after):
    """Call ``die`` just before or after the write to Redis. A process serves one request."""
    push = queue.engine.enqueue

    def interrupted(*arguments):
        if after:
            push(*arguments)
        die()

    return patch.object(queue.engine, "enqueue", interrupted)
