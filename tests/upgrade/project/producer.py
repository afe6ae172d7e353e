"""The process that enqueues. It records each effect that its jobs must have exactly once."""

import json
import sys
import time

from django.db import transaction

from tests.upgrade.project import tasks
from tests.upgrade.project.tasks import INVOICE, ITEMS, journal, queue
from vtrr_django.models import JobRecord, LockRequest

PAUSED = "paused tenant"


def expect(label, steps=()):
    journal.say("expected", "job", label)
    for step in steps:
        journal.say("expected", "step", f"{label}/{step}")
    return label


def enqueue_plain(label, tenant, msg_id=None):
    tasks.plain.enqueue(label, tenant, INVOICE, partition_key=tenant, msg_id=msg_id or label)


def enqueue_without_tenant(label):
    queue.put_all([{"task": tasks.plain.name, "args": [label, None, INVOICE], "msg_id": label}])


def enqueue_locked(name, lock, *, ordered, gate=None):
    task = tasks.locked.using(partition_key="acme", ordered=ordered)
    for number in range(3):
        label = expect(f"{name}/{lock} lock/{number}")
        journal.say("requested", lock, label)
        task.enqueue(label, lock, gate if number == 0 else None)


def enqueue_resumable(name, gate=None):
    label = expect(f"{name}/resumable", steps=["pay", *ITEMS])
    tasks.resumable.enqueue(label, gate, partition_key="globex")
    tasks.paged.enqueue(expect(f"{name}/paged", steps=ITEMS), gate, partition_key="globex")


def enqueue_batch(name, gate=None):
    kwargs = {"label": expect(f"{name}/callback")}
    with queue.batch(then=tasks.callback, kwargs=kwargs, partition_key="initech"):
        for number in ITEMS:
            label = expect(f"{name}/member/{number}")
            tasks.member.enqueue(label, number, gate if number == ITEMS[-1] else None)


def enqueue_failing_batch(gate):
    """Its member fails until the gate opens. Requeuing it then reopens the batch."""
    label = f"{gate}/reopened"
    expect(f"{label}/run 1: failed")
    with queue.batch(then=tasks.report, kwargs={"label": label}, partition_key="initech"):
        tasks.repairable.enqueue(expect(label), gate, id=label)


def wave(name):
    """Enqueue ordinary work of every kind. The waves of both releases share their locks."""
    with transaction.atomic():
        for number in range(8):
            enqueue_plain(expect(f"{name}/plain/{number}"), f"tenant {number}", msg_id=name)
    tasks.delayed.enqueue(expect(f"{name}/delayed"), time.time() + 0.9, partition_key=name, delay=1)
    tasks.retried.enqueue(expect(f"{name}/retried", ["first attempt"]), partition_key="acme")
    enqueue_locked(name, "plain", ordered=False)
    enqueue_locked(name, "ordered", ordered=True)
    enqueue_resumable(name)
    enqueue_batch(name)


def begin_handover(gate):
    """Enqueue work that stops halfway, until the gate opens."""
    queue.pause(partition_key=PAUSED)
    enqueue_plain(expect(f"{gate}/paused"), PAUSED)
    enqueue_without_tenant(expect(f"{gate}/no tenant"))
    queue.pause_task(tasks.paused)
    tasks.paused.enqueue(expect(f"{gate}/paused task"), partition_key="acme")
    enqueue_locked(gate, "held", ordered=True, gate=gate)
    enqueue_resumable(gate, gate)
    enqueue_batch(gate, gate)
    enqueue_failing_batch(gate)
    enqueue_plain(expect(f"{gate}/finished"), "acme")
    tasks.delayed.enqueue(expect(f"{gate}/run now"), 0, partition_key="acme", id=gate, delay=3600)
    tasks.crash.enqueue(expect(f"{gate}/crash", ["pay"]), gate, partition_key="acme")


def continue_handover(gate):
    """Rely on what the other release has stored: its pauses, ``msg_id``, delay and lock."""
    ran = {label for _, label, _ in journal.said("ran")}
    tasks.check("The paused jobs", ran & {f"{gate}/paused", f"{gate}/paused task"}, set())
    enqueue_without_tenant(f"{gate}/no tenant")
    enqueue_plain(f"{gate}/paused", PAUSED)
    enqueue_plain(f"{gate}/finished", "acme")
    enqueue_plain(expect(f"{gate}/same msg_id"), "acme", f"{gate}/paused")
    queue.resume(partition_key=PAUSED)
    queue.resume_task(tasks.paused)
    tasks.check("run_now()", queue.run_now(gate), True)
    enqueue_locked(f"{gate}/later", "held", ordered=True)


def reopen_batch(gate):
    """Requeue the member of a batch that the other release has finished."""
    expect(f"{gate}/reopened/run 2: completed")
    queue.requeue(f"{gate}/reopened")


def check_store(expected):
    """Check that the history has every job, and that nothing else is left."""
    completed = 0
    for one in (queue, tasks.crashing_queue):
        stats = one.stats()
        completed += stats["completed"]
        for state in ("ready", "scheduled", "claimed", "failed"):
            tasks.check(f"The count of {state} jobs", stats[state], 0)
    tasks.check("The count of completed jobs", completed, expected)
    tasks.check("The count of lock requests", LockRequest.objects.count(), 0)
    tasks.check("The count of job records", JobRecord.objects.count(), 0)


def serve():
    """Call the function that each line of the standard input names, and confirm it."""
    for line in sys.stdin:
        name, argument = json.loads(line)
        globals()[name](argument)
        journal.say("served", name, argument)
