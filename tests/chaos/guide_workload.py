"""The code that the ``guide`` scenario runs inside the manual's project."""

import hashlib
import os
import time
from contextlib import closing

from django.apps import apps
from django.conf import settings
from django.contrib.auth import get_user_model
from django.core.files.storage import default_storage

from tests.races.journal import Journal
from tests.races.waiting import until
from vtrr_django import current_job, get_queue
from vtrr_django.models import Batch, CompletedJob, FailedJob, JobRecord, LockRequest

USERS = ("ann", "bob", "cat", "dan", "eve")
PASSWORD = "chaos"
JOB_SECONDS = 0.5
FAST_FLAG = "fast"
"""Jobs stop sleeping once this file exists, because no more faults need to interrupt them."""

HELD_FLAG = "held"

STALLED_SECONDS = 120
"""This is longer than the default lease and reclaim interval, which a killed job waits for."""


def record(what, *words):
    with closing(Journal(settings.BASE_DIR.parent / "journal")) as journal:
        journal.say(what, *words)


def process_file(filename):
    """Read an uploaded file and save its digest. This is the body of the guide's task."""
    job = current_job()
    record("started", job.id, job.delivery_count, os.getppid(), time.time())
    try:
        with default_storage.open(filename) as file:
            digest = hashlib.sha256(file.read()).hexdigest()
        if not (settings.BASE_DIR.parent / FAST_FLAG).exists():
            time.sleep(JOB_SECONDS)
        documents = apps.get_model("uploads.Document").objects
        documents.update_or_create(name=filename, defaults={"digest": digest})
    except BaseException as error:
        record("raised", job.id, repr(error))
        raise
    record("ended", job.id)


def hold_if_requested(label):
    """If the scenario is waiting for a job with this label, keep running until it is done."""
    folder = settings.BASE_DIR.parent
    try:
        (folder / f"hold-{label}").rename(folder / HELD_FLAG)
    except FileNotFoundError:
        return
    until(lambda: not (folder / HELD_FLAG).exists(), "the fault to end", float("inf"))


def create_users():
    for name in USERS:
        # The tutorial uses the admin's login page, which only admits staff.
        get_user_model().objects.create_user(name, password=PASSWORD, is_staff=True)


def export_history():
    completed = [*CompletedJob.objects.values_list("id", flat=True)]
    record("history", completed, dict(FailedJob.objects.values_list("id", "reason")))


def keep_exporting_history():
    while True:
        export_history()
        time.sleep(2)


def _count_leftovers(queue):
    # Redis comes last, because jobs and callbacks move there from the database.
    counts = {
        "Job records": JobRecord.objects.count(),
        "Lock requests": LockRequest.objects.count(),
        "Unfinished batches": Batch.objects.filter(finished_at=None).count(),
    }
    depth = queue.depth()
    return counts | {"Jobs": depth.ready + depth.scheduled + depth.leased}


def export_when_empty():
    """Record the results once the queue is empty or has stopped shrinking."""
    queue = get_queue("default")
    smallest = deadline = float("inf")
    while True:
        left = _count_leftovers(queue)
        if (total := sum(left.values())) < smallest:
            smallest, deadline = total, time.monotonic() + STALLED_SECONDS
        if not total or time.monotonic() > deadline:
            break
        time.sleep(0.5)
    while queue.archive():
        pass
    export_history()
    documents = apps.get_model("uploads.Document").objects
    committed = [*apps.get_model("uploads.Upload").objects.values_list("number", flat=True)]
    record("exported", dict(documents.values_list("name", "digest")), committed, left)
