"""Jobs that may have crashed a worker run alone in pools whose jobs share a process."""

import signal
from dataclasses import replace
from importlib.util import find_spec

import pytest

from tests.engine_calls import finish_and_lease
from tests.races.waiting import WAIT_TIMEOUT, until
from tests.worker.fakes import MemorySource
from vtrr_django.contrib.celery.gate import LONG_JOB_SECONDS, Gate, Slot
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.suspects import ALONE
from vtrr_django.worker import NoHooks

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

HAZARDS = ("--include", "tests.contrib.celery.project.hazards")
THREADS = ("-P", "threads", "-c", "4", *HAZARDS)


def make_suspect(site, queue, label, *steps):
    """Enqueue a job whose lease has expired twice. The queue must have no other jobs."""
    job_id = site.enqueue(queue, label, *steps)
    for _ in range(2):
        finish_and_lease(site.queue(queue).engine, [], 1, worker_id="crashed", lease_seconds=60)
        site.expire_leases(queue)
        site.queue(queue).reclaim()
    return job_id


def consume(site, worker, queue):
    """Start running a queue's jobs, and wait until its suspect is leased."""
    site.app.control.add_consumer(site.plan.name_of(queue))
    until(lambda: "will run alone" in worker.err, "the suspect to be leased")


def only(site, queue):
    return "-X", ",".join(site.plan.name_of(one) for one in site.plan.queues if one != queue)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pool", "store_name", "options"),
    [
        ("threads", "redis", {}),
        ("threads", "postgres", {"DRAIN_SECONDS": 60}),
        ("gevent", "redis", {}),
        ("eventlet", "redis", {}),
    ],
)
def test_only_the_job_that_crashes_fails(open_site, pool, store_name, options):
    if pool == "eventlet" and find_spec(pool) is None:
        pytest.skip(f"{pool} is not installed.")
    options = {"MAX_TIMEOUTS": 3, "MAX_CONCURRENCY": 4, **options}
    queues = {"plain": options, "plain-2": options}
    with open_site(store_name, "redis", queues) as site:
        guilty = site.enqueue("plain", "guilty", ["segfault", 1])
        innocent = {
            site.enqueue(queue, tenant, ["sleep", 2], partition_key=tenant): queue
            for queue, tenant in [("plain", "b"), ("plain-2", "c"), ("plain-2", "d")]
        }

        def is_idle():
            depths = [site.queue(queue).engine.stats() for queue in queues]
            return not any(depth.ready or depth.leased or depth.scheduled for depth in depths)

        while not is_idle():
            process = site.worker("-P", pool, "-c", "4", *HAZARDS)
            until(lambda: process.exitcode or is_idle(), "a crash or the last job")  # noqa: B023
            assert process.exitcode in (None, -signal.SIGSEGV)
            for queue in queues:
                site.expire_leases(queue)
                site.queue(queue).reclaim_and_dispatch()
        assert {site.end_of(queue, job_id) for job_id, queue in innocent.items()} == {"completed"}
        assert site.end_of("plain", guilty) != "completed"
        assert site.counts("plain", guilty) == (0, 3)


@pytest.mark.slow
def test_a_suspect_waits_for_running_jobs_and_a_retry_waits_for_it(open_site):
    with open_site("sqlite", "redis", {"plain": {}, "plain-2": {}}) as site:
        running, alone = site.flag(), site.flag()
        make_suspect(site, "plain-2", "suspect", ["wait", str(alone)])
        worker = site.worker(*THREADS, *only(site, "plain"))
        site.enqueue("plain", "running", ["wait", str(running)])
        retried = site.enqueue(
            "plain", "retried", ["retry later with a header"], ["read the header"]
        )
        site.heard("start", count=2)
        consume(site, worker, "plain-2")
        [message_id] = site.message_ids("retried")
        site.heard("state", message_id, count=2)  # Celery reports the retry and each postponement.
        assert not site.starts("suspect")
        running.touch()
        site.heard("start", "suspect")
        # Until now, a trigger that had already passed the gate could still have leased this job.
        later = site.enqueue("plain", "later")
        received = worker.err.count(f"[{message_id}] received")
        until(lambda: worker.err.count(f"[{message_id}] received") > received, "a retry")
        assert (len(site.starts("retried")), site.queue("plain").stats()["ready"]) == (1, 1)
        alone.touch()
        assert site.end_of("plain", retried) == site.end_of("plain", later) == "completed"
        assert (site.counts("plain", retried), site.journal.said("cursor")) == ((1, 0), [(5,)])


@pytest.mark.slow
def test_a_waiting_suspect_is_released_at_shutdown(open_site):
    with open_site("sqlite", "redis", {"plain": {}, "plain-2": {}}) as site:
        flag = site.flag()
        make_suspect(site, "plain-2", "suspect")
        worker = site.worker(*THREADS, *only(site, "plain"))
        site.enqueue("plain", "running", ["wait", str(flag)])
        site.heard("start", "running")
        consume(site, worker, "plain-2")
        worker.terminate()
        until(lambda: site.queue("plain-2").stats()["ready"], "its release")
        flag.touch()
        assert (worker.end().status, site.starts("suspect")) == (0, [])


def arrive(gate, timeouts):
    """Lease a job as a trigger does, and return its slot."""
    source, slot = MemorySource(), Slot()
    source.put()
    job = replace(source.ready[0], timeouts=timeouts)
    assert gate.enter(slot)
    slot.lease = Lease(job, LeaseTracker(source, "w", NoHooks()), 0.0)
    return slot


def admit(gate, slot):
    return gate.admit(slot, slot.lease, lambda: WAIT_TIMEOUT * 10)


def test_stuck_jobs_do_not_block_the_process():
    gate = Gate()
    overdue, endless, suspect = arrive(gate, 0), arrive(gate, 1), arrive(gate, 2)
    assert admit(gate, overdue)
    assert admit(gate, endless)
    overdue.lease.overdue = True
    endless.started_at -= LONG_JOB_SECONDS
    assert admit(gate, suspect)
    assert not gate.enter(Slot())
    suspect.lease.overdue = True
    assert admit(gate, arrive(gate, 2))


def test_two_suspects_never_run_together():
    gate = Gate()
    first, second = arrive(gate, 2), arrive(gate, 2)
    assert gate.admit(first, first.lease, lambda: 0.0)
    assert not admit(gate, second)
    assert second.lease.outcome.kind is OutcomeKind.RELEASE
    gate.leave(second)
    first.started_at -= LONG_JOB_SECONDS
    third = arrive(gate, 2)
    assert not admit(gate, third)
    assert third.lease.outcome.reason == ALONE
