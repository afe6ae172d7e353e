"""Queues with several tasks under a real worker. This process knows only one task of each."""

import uuid
from collections import Counter

import pytest

from tests.backend import tasks as django_tasks
from tests.backend.helpers import on
from tests.contrib.celery.triggers.test_workers import (
    END,
    FAIL,
    OK,
    RETRIED,
    SOFT,
    store_without_trigger,
)
from tests.races.waiting import until
from vtrr_django.contrib.celery.triggers.retry import dump_job
from vtrr_django.models import CompletedJob, FailedJob

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]

MANY = ("--include", "tests.contrib.celery.project.many")
BLOCK, RETRY = ["block"], ["retry", 0]
QUEUES = {
    "plain-forty": {"PARTITION_LIMIT": 1, "MAX_TIMEOUTS": 1},
    "woven": {},
    "woven-drain": {"DRAIN_SECONDS": 600, "MAX_CONCURRENCY": 1},
    "hard": {},
    "plain": {},
    "plain-single": {},
    "watched-single": {},
    "watched-old-single": {},
}


@pytest.fixture(scope="module")
def site(open_site):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("VTRR_TEST_DJANGO_TASKS", "1")
        with open_site("sqlite", "redis", QUEUES) as site:
            site.main = site.worker("-c", "4", *MANY)
            yield site


def put(site, queue, task, *steps, tenant="a"):
    """Enqueue a job by its task's name. Return its id, which is also its label."""
    job_id = uuid.uuid4().hex
    item = {"task": f"{queue}.{task}", "args": [job_id, *steps], "id": job_id}
    site.queue(queue).put_all([{**item, "partition_key": tenant}])
    return job_id


def hooks(site, label, count):
    return [f"{task} {hook}" for _, task, hook in site.heard("hooked", label, count=count)]


@pytest.mark.slow
def test_forty_tasks_have_their_own_retries_and_share_the_tenant_limit(site):
    queue = "plain-forty"
    jobs = [put(site, queue, n, *[RETRY] * (n % 3), ["sleep", 0.005]) for n in range(40)]
    assert {site.end_of(queue, job) for job in jobs} == {OK}
    running = None
    for entry in site.journal.entries():
        if entry.what == "start" and entry.words[0] in jobs:
            assert running is None
            label, retries = entry.words[:2]
            running = label if retries == jobs.index(label) % 3 else None
        elif entry.what == "end" and entry.words[0] == running:
            running = None
    jobs = [put(site, queue, n, RETRY, tenant=n) for n in range(40)]
    assert {site.end_of(queue, job) for job in jobs} == {"MaxRetriesExceededError"}
    assert [len(site.starts(job)) for job in jobs] == [n % 3 + 1 for n in range(40)]


@pytest.mark.slow
def test_forty_tasks_have_their_own_soft_limits(site):
    jobs = [put(site, "plain-forty", n, BLOCK, tenant=n) for n in range(40)]
    for n, job in enumerate(jobs):
        assert site.end_of("plain-forty", job) == SOFT
        assert f"limit of {0.2 + n / 1000} s" in FailedJob.objects.get(id=job).reason
    assert set(jobs) <= set(site.journal.first_words("interrupted"))


@pytest.mark.parametrize("step", [BLOCK, pytest.param(["hold the GIL"], marks=pytest.mark.slow)])
def test_a_hard_limit_ends_the_process(site, step):
    job = put(site, "plain-forty", "killed", step)
    site.heard("start", job)
    [pid] = [entry.pid for entry in site.journal.entries() if entry.words[:1] == (job,)]
    until(lambda: f"pid:{pid} exited" in site.main.err, "the process to be killed")
    site.expire_leases("plain-forty")
    assert site.queue("plain-forty").reclaim() <= 1
    assert site.end_of("plain-forty", job) != OK
    assert site.end_of("plain-forty", put(site, "plain-forty", 39, ["sleep", 0.01])) == OK


@pytest.mark.parametrize("queue", ["woven", "woven-drain"])
def test_only_the_hooks_of_the_jobs_task_are_called(site, queue):
    cases = [
        ("first", [END], ["call", "success", "SUCCESS"]),
        ("second", [END], ["call", "success", "SUCCESS"]),
        ("first", [RETRY, END], ["call", "retry", "call", "success", "SUCCESS"]),
        ("second", [FAIL], ["call", "failure", "FAILURE"]),
        ("refusing", [END], ["failure", "FAILURE"]),
    ]
    bare = put(site, queue, "bare", FAIL)
    jobs = [put(site, queue, task, *steps) for task, steps, _ in cases]
    for job, (task, _, expected) in zip(jobs, cases, strict=True):
        # A retry can overtake the hook of the attempt that requested it.
        assert sorted(hooks(site, job, len(expected))) == sorted(f"{task} {x}" for x in expected)
    assert [site.end_of(queue, job) for job in (bare, *jobs[-2:])] == ["Wanted"] * 3
    assert bare not in site.journal.first_words("hooked")
    assert not any(map(site.journal.said, ("called", "hook", "retry hook")))  # The trigger's task.
    site.main.wait_for(f"Task {queue}.second[{site.message_ids(jobs[3])[0]}] raised expected")
    site.main.wait_for(f"Task {queue}.bare[{site.message_ids(bare)[0]}] raised unexpected")


@pytest.mark.slow
def test_the_limits_of_the_task_that_a_trigger_names_do_not_apply(site):
    job = put(site, "hard", "bare", ["sleep", 2.5])
    assert site.end_of("hard", job) == OK
    row = CompletedJob.objects.get(id=job)
    assert row.ready_at == row.created_at  # It wasn't postponed until another trigger arrived.


def test_a_retry_is_a_message_only_if_it_needs_one(site):
    queued = put(site, "woven", "first", RETRY, END)
    sent = put(site, "woven", "second", ["retry with a header"])
    assert site.end_of("woven", queued) == site.end_of("woven", sent) == OK
    assert [len(set(site.message_ids(job))) for job in (queued, sent)] == [2, 1]
    assert hooks(site, sent, 5).count("second SUCCESS") == 1


def test_handlers_and_django_tasks_share_the_queue(site, settings):
    settings.TASKS = {"default": {"BACKEND": "vtrr_django.backend.FairBackend", "QUEUES": []}}
    queue = site.queue("woven")
    queue.put_all([{"task": "Greeting", "kwargs": {"label": "greeted"}}])
    result = on(queue, django_tasks.misbehave).enqueue("exit")
    site.heard("end", "greeted")
    until(lambda: result.refresh() or result.is_finished, "the Django task")
    assert [error.exception_class for error in result.errors] == [SystemExit]
    assert site.journal.said("hook") == []


def test_jobs_and_messages_with_an_alias_run(site):
    queue = site.queue("plain")

    def send(*args, **options):
        return site.app.send_task("plain.old-first", args, queue=queue.name, **options).id

    store_without_trigger(site, "plain", "retried", task_name="plain.old-first")
    [leased] = queue.lease()
    store_without_trigger(site, "plain", "triggered", task_name="plain.bare")
    send(headers={"vtrr_kind": "trigger"})
    site.heard("end", "triggered")
    send(kwargs={"vtrr_job": dump_job(leased)}, retries=1)
    site.heard("end", "retried")

    site.heard("converted", send("called by its alias"))
    assert hooks(site, "called by its alias", 3)[0] == "first call"

    job = put(site, "plain", "old-first", RETRY, END)
    assert site.end_of("plain", job) == OK
    assert site.starts(job) == RETRIED


@pytest.mark.parametrize("old_producer", [True, False])
def test_django_tasks_get_nothing_from_a_queues_only_task(site, settings, old_producer):
    settings.TASKS = {"default": {"BACKEND": "vtrr_django.backend.FairBackend"}}
    name = "watched-old-single" if old_producer else "watched-single"
    queue = site.queue(name)
    with pytest.MonkeyPatch.context() as patch:
        if old_producer:
            patch.setattr(queue.dispatcher, "task", lambda: site.app.tasks[site.tasks[name].name])
        result = on(queue, django_tasks.misbehave).enqueue("raise", after=1.5)
    until(lambda: result.refresh() or result.is_finished, "the Django task")
    assert [error.exception_class for error in result.errors] == [ValueError]  # No soft limit.

    site.enqueue(name, name, FAIL, END)
    site.heard("watched", "task_postrun", name, count=2)
    said = site.journal.said("watched")
    assert {label for _, label in said} <= {None, *QUEUES}  # An empty trigger has no arguments.
    calls = Counter(what for what, label in said if label == name)
    # A process that has met no Django task sends the task's own triggers. If one of those gets the
    # retry, Celery calls these two before the job's arguments are known.
    assert calls.pop("before_start") == calls.pop("task_prerun") <= 2
    first = ["on_retry", "task_retry", "task_postrun"]
    assert calls == Counter([*first, "on_success", "task_success", "after_return", "task_postrun"])
    assert site.end_of(name, site.enqueue(name, name, ["sleep", 60])) == SOFT
    site.heard("watched", "task_failure", name)


def test_a_trigger_for_django_tasks_does_not_postpone_the_queues_own_task(site):
    queue = site.queue("plain-single")
    store_without_trigger(site, "plain-single", "not postponed")
    trigger = f"vtrr_queue.tasks.{queue.name}"
    site.app.send_task(trigger, queue=queue.name, headers={"vtrr_kind": "trigger"})
    row = until(CompletedJob.objects.filter(queue=queue.name).first, "the job")
    assert row.ready_at == row.created_at
