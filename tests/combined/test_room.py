"""A job that a full backlog refuses waits for room."""

import logging
import uuid
from collections import Counter
from io import StringIO

import pytest
from django.core.management import call_command
from django.db import transaction

from tests.contract.stores import STORES
from tests.engine_calls import lease_from
from tests.queues.batches.helpers import Tasks
from vtrr_django import QuotaExceeded, Snooze
from vtrr_django.domain.context.current_job import CURRENT_JOB
from vtrr_django.domain.job import Outcome, OutcomeKind, room
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")
both_engines = pytest.mark.stores("sqlite", "redis")
every_store = pytest.mark.stores(*STORES)

RETRY = {"max_retries": 2, "base_delay": 0, "jitter": False}


class Site(Tasks):
    """A queue whose ``unpack`` task calls a function, and counts its runs for each name."""

    def __init__(self, make_queue, limit=5, **settings):
        self.limits = {"a": limit, "b": limit}
        super().__init__(
            make_queue(PARTITION_BACKLOG=self.limits.get, **{"RETRY": None} | settings)
        )
        self.runs = Counter()

    def unpack(self, body=None, **options):
        def unpack(task, name):
            self.runs[name] += 1
            (body or self.add_files)(task, name)

        return self.queue.task(name="unpack", **options)(unpack)

    def add_files(self, task, name, key="a"):
        with self.queue.extend_batch():
            self.work.queue(key, [{"args": [f"{name}{n}"]} for n in range(4)])

    def fill(self, count, key="a", **options):
        """Add jobs that are not due for an hour."""
        return self.work.queue(key, [{"args": ["old"], "delay": 3600, **options}] * count)

    def waiter(self, body=None, fill=4, **options):
        """Return the id of a job that has run once against a backlog of ``fill`` jobs."""
        job_id = self.unpack(body, **options).enqueue("x", partition_key="a")
        self.old = self.fill(fill)
        run_jobs(self.queue)
        return job_id

    def check_again(self, job_id):
        assert self.queue.engine.reschedule([job_id], 0)
        return run_jobs(self.queue)

    def make_room(self, job_id):
        self.queue.cancel(self.old)
        return self.check_again(job_id)


@pytest.fixture
def site(make_queue):
    return Site(make_queue)


@pytest.fixture
def other(site, make_queue, settings):
    """A site on a second queue."""
    first = settings.VTRR["QUEUES"]
    other = Site(make_queue)
    settings.VTRR = {**settings.VTRR, "QUEUES": {**first, **settings.VTRR["QUEUES"]}}
    return other


@every_store
def test_two_uploads_that_only_fit_one_at_a_time_are_both_read(site, caplog):
    unpack = site.unpack(max_retries=0)
    with site.queue.batch(then=site.then, partition_key="a"):
        unpack.queue("a", [{"args": [name]} for name in "xy"])
    summary = run_jobs(site.queue)
    assert sorted(site.ran) == [f"{name}{n}" for name in "xy" for n in range(4)]
    assert (summary.failed, summary.retried, site.runs) == (0, 0, {"x": 1, "y": 2})
    assert [call["completed"] for call in site.calls] == [10]
    assert not [one for one in caplog.records if one.levelno >= logging.WARNING]


@every_store
@pytest.mark.parametrize("options", [{}, {"lock": "zip", "ordered": True}, {"lock": "zip"}])
def test_a_backlog_of_only_waiting_jobs_lets_one_exceed_the_limit_at_a_time(site, options):
    sizes = []

    def body(task, name):
        site.add_files(task, name)
        [tenant] = site.queue.partitions("a")
        sizes.append(tenant.ready + tenant.scheduled)

    site.limits["a"] = None
    site.unpack(body, **options).queue("a", [{"args": [f"{n}-"]} for n in range(7)])
    site.limits["a"] = 5
    assert run_jobs(site.queue).failed == 0
    assert (len(site.ran), len(set(site.ran))) == (28, 28)
    assert sizes[0] == 10
    assert max(sizes) <= 6 + 5
    assert max(site.runs.values()) == 2


@both_engines
def test_of_two_workers_that_may_both_exceed_the_limit_only_one_does(site, monkeypatch):
    monkeypatch.setattr(room, "MIN_DELAY", 30)
    site.unpack().queue("a", [{"args": [name]} for name in "vwxyz"])
    run_jobs(site.queue, max_jobs=5)
    ids = [job.id for job in site.queue.jobs("scheduled").jobs]
    site.queue.engine.reschedule(ids[:2], 0)
    admitted = site.queue.lease(2)
    site.queue.pause("a")

    def add_files(job):
        token = CURRENT_JOB.set(job)
        try:
            site.add_files(None, job.id)
        finally:
            CURRENT_JOB.reset(token)

    add_files(admitted[0])
    with pytest.raises(QuotaExceeded):
        add_files(admitted[1])


@both_engines
def test_jobs_that_wait_for_room_in_each_others_backlogs_continue(site, other):
    site.unpack(lambda task, name: other.add_files(task, name, "b")).queue("a", [{"args": [1]}] * 5)
    other.unpack(site.add_files).queue("b", [{"args": [2]}] * 5)
    assert run_jobs([site.queue, other.queue]).failed == 0
    assert (len(site.ran), len(other.ran)) == (20, 20)


@every_store
def test_the_task_does_not_run_again_until_there_is_room(site):
    job_id = site.waiter()
    for _ in range(3):
        assert site.check_again(job_id).snoozed == 1
    assert (site.runs["x"], site.queue.job(job_id).delivery_count) == (1, 0)
    assert site.make_room(job_id).succeeded == 5


def test_the_checks_become_rarer_but_not_too_rare():
    def delay(waited):
        return room.RoomRequest("q", "a", 4, room.time.time() - waited, 0).delay()

    assert delay(-1000) <= 0.5
    assert 5 <= delay(40) <= 11
    assert 15 <= delay(10**6) <= 30


@both_engines
def test_explain_says_which_backlog_is_full_but_not_to_a_customer(site):
    site.fill(3, "b")
    site.queue.pause("b")
    job_id = site.waiter(lambda task, name: site.add_files(task, name, "b"))
    [reason] = [one for one in site.queue.explain(job_id).reasons if one.code == "backlog_full"]
    assert (reason.blocking, reason.until) == (True, None)
    assert "tenant “b”" in reason.hint
    assert "new jobs: 4, ready jobs: 0, scheduled jobs: 3). Those jobs are paused." in reason.hint
    assert "waiting for room" in str(own := site.queue.for_tenant("a").explain(job_id))
    assert "“b”" not in repr(own)


def test_vtrr_job_shows_the_wait(site):
    job_id = site.waiter()
    call_command("vtrr_job", job_id, queue=site.queue.name, stdout=(out := StringIO()))
    assert "waiting for room" in out.getvalue()


def test_skip_delays_reaches_the_jobs_that_fill_the_backlog(site):
    site.unpack().enqueue("x", partition_key="a")
    site.fill(4, delay=86400 * 30)
    assert run_jobs(site.queue, skip_delays=True, max_jobs=20).succeeded == 9


def test_skip_delays_returns_if_the_backlog_never_has_room(site):
    site.fill(4, "b")
    site.queue.pause("b")
    site.unpack(lambda task, name: site.add_files(task, name, "b")).enqueue(1, partition_key="a")
    assert run_jobs(site.queue, skip_delays=True, max_jobs=10).succeeded == 0
    assert site.runs[1] == 1


@pytest.mark.parametrize("limit", [0, 3])
def test_a_call_that_can_never_fit_fails_at_once(make_queue, limit):
    site = Site(make_queue, RETRY=RETRY)
    job_id = site.unpack().enqueue("x", partition_key="a")
    site.limits["a"] = limit
    run_jobs(site.queue)
    job = site.queue.find(job_id)
    assert (job.status, site.runs["x"]) == ("failed", 1)
    assert "can never fit" in job.reason


def test_a_waiting_job_fails_if_the_limit_becomes_too_small(site):
    job_id = site.waiter()
    site.limits["a"] = 3
    assert site.check_again(job_id).failed == 1


@every_store
@pytest.mark.parametrize(("calls", "status"), [(2, "completed"), (3, "failed")])
def test_the_calls_of_a_transaction_need_room_together(site, calls, status):
    def body(task, name):
        with transaction.atomic():
            for _ in range(calls):
                site.work.queue("a", [{}, {}])

    job_id = site.waiter(body, fill=2)
    site.check_again(job_id)
    assert (site.runs["x"], site.ran) == (1, [])
    site.make_room(job_id)
    job = site.queue.find(job_id)
    assert (job.status, len(site.ran)) == (status, 4 if calls == 2 else 0)
    assert calls == 2 or "new jobs: 6). These jobs can never fit." in job.reason


def test_an_atomic_task_waits_although_it_enqueues_one_by_one(site):
    job_id = site.waiter(lambda task, name: [site.work.enqueue() for _ in range(4)], atomic=True)
    assert site.make_room(job_id).succeeded == 5


@both_engines
@pytest.mark.parametrize(
    "how", ["plain", "unique", "committed", "batch", "in one step", "another queue"]
)
def test_a_job_that_would_duplicate_its_jobs_does_not_wait(site, other, how):
    def first(task):
        if how == "committed":
            with transaction.atomic():
                site.work.enqueue()
        elif how == "batch":
            with site.queue.batch():
                site.work.using(msg_id="key").enqueue()
        elif how == "unique":
            site.work.using(unique="until_started").enqueue()
        else:
            (other if how == "another queue" else site).work.enqueue()
        site.add_files(task, "x")

    def body(task, name):
        return task.step("all", first, task) if how == "in one step" else first(task)

    job = site.queue.find(site.waiter(body))
    assert (job.status, site.runs["x"]) == ("failed", 1)
    assert "give each a msg_id" in job.reason


def test_such_a_job_uses_its_retries(make_queue):
    site = Site(make_queue, RETRY=RETRY)
    job_id = site.waiter(lambda task, name: [site.work.enqueue() for _ in range(4)], fill=3)
    assert site.queue.find(job_id).delivery_count > 0


@both_engines
@pytest.mark.parametrize("how", ["msg_id", "id", "items", "steps"])
def test_a_job_that_can_skip_its_earlier_jobs_enqueues_more_than_the_limit(site, how):
    def body(task, name):
        for n in range(17):
            if how == "steps":
                task.step(f"file {n}", site.work.enqueue, n)
            else:
                site.work.using(**{how: f"file-{n}"}).enqueue(n)

    def loop(task, name):
        for n in task.iterate("files", range(17)):
            site.work.enqueue(n)

    site.unpack(loop if how == "items" else body).enqueue("x", partition_key="a")
    assert run_jobs(site.queue).failed == 0
    assert sorted(site.ran) == list(range(17))


@pytest.mark.parametrize("in_step", [False, True])
def test_random_keys_do_not_make_a_job_run_forever(site, in_step):
    def add():
        for n in range(17):
            site.work.using(msg_id=uuid.uuid4().hex if n else "fixed").enqueue()

    def body(task, name):
        return task.step("add", add) if in_step else add()

    site.unpack(body).enqueue("x", partition_key="a")
    assert (run_jobs(site.queue).failed, site.runs["x"]) == (1, 2)


def test_a_refused_step_is_called_again_and_earlier_steps_are_not(site):
    def body(task, name):
        task.step("first", site.work.enqueue, "first")
        task.step("files", site.add_files, task, name)

    site.make_room(site.waiter(body))
    assert site.ran == ["first", "x0", "x1", "x2", "x3"]


def test_a_job_whose_thread_may_have_enqueued_anything_does_not_wait(site):
    def body(task, name):
        raise QuotaExceeded(site.queue.name, "a", 5, 5, 1)  # As a future's result() would.

    assert site.queue.find(site.waiter(body)).status == "failed"


def test_an_async_task_waits(site):
    @site.queue.task
    async def unpack(self):
        async with site.queue.extend_batch():
            await site.work.aqueue("a", [{}] * 4)

    unpack.queue("a", [{}] * 2)
    summary = run_jobs(site.queue)
    assert (summary.failed, len(site.ran)) == (0, 8)


@pytest.mark.parametrize("code", ["retry", "snoozed"])
def test_a_job_that_catches_the_error_decides_itself(site, code):
    def body(task, name):
        try:
            site.add_files(task, name)
        except QuotaExceeded as error:
            raise Snooze(60) if code == "snoozed" else task.retry(exc=error, countdown=60)  # noqa: B904

    assert code in site.queue.explain(site.waiter(body)).codes


def test_waiting_does_not_affect_a_later_retry(make_queue):
    """In Oban, snoozes lengthened the backoff. The retry must not wait for room again either."""
    site = Site(make_queue, RETRY=RETRY)

    def body(task, name):
        if not task.request.retries:
            site.work.queue("a", [{"delay": 3600}] * 4)
            raise ValueError

    job_id = site.waiter(body)
    site.check_again(job_id)
    site.make_room(job_id)
    job = site.queue.find(job_id)
    assert (job.status, job.delivery_count) == ("completed", 1)


@both_engines
def test_cancelling_its_batch_reaches_a_waiting_job(site):
    with site.queue.batch(then=site.then, partition_key="a") as batch:
        site.unpack().enqueue("x")
    site.fill(4)
    run_jobs(site.queue)
    assert site.queue.cancel_batch(batch.id).cancelled == 1
    run_jobs(site.queue)
    assert (len(site.calls), site.ran) == (1, [])


@both_engines
def test_a_stop_during_a_check_ends_the_job_although_there_is_no_room(site):
    job_id = site.waiter()
    site.queue.engine.reschedule([job_id], 0)
    [job] = lease_from(site.queue.engine, 1, worker_id="w", lease_seconds=60)
    assert site.queue.stop(job_id) == "requested"
    site.queue.source.startable([job])
    site.check_again(job_id)
    assert site.queue.find(job_id).error_class.endswith("JobStopped")
    assert site.runs["x"] == 1


def test_a_waiting_job_expires(site, clock):
    job_id = site.unpack().using(expires=60, partition_key="a").enqueue("x")
    site.fill(4)
    run_jobs(site.queue)
    clock.advance(100)
    run_jobs(site.queue)
    assert site.queue.find(job_id).error_class.endswith("JobExpired")


@pytest.mark.parametrize("text", ["", "[1]", '["q", "a", 1, NaN, 0]', "[" * 900])
def test_an_invalid_reason_is_an_ordinary_snooze(text):
    outcome = Outcome(kind=OutcomeKind.SNOOZE, job_id="1", token="", reason=room._PREFIX + text)
    assert room.request_of(outcome) is None


@both_engines
@pytest.mark.parametrize("has_new_arguments", [False, True])
def test_a_member_that_extends_its_batch_file_by_file_never_waits_forever(site, has_new_arguments):
    def body(task, name):
        for number in range(14):
            with site.queue.extend_batch():
                site.work.enqueue(str(uuid.uuid4()) if has_new_arguments else number)

    with site.queue.batch(partition_key="a"):
        job_id = site.unpack(body).enqueue("x")
    run_jobs(site.queue)
    job = site.queue.find(job_id)
    if has_new_arguments:
        assert (job.status, site.runs["x"], "cannot wait" in job.reason) == ("failed", 2, True)
    else:
        assert (job.status, site.ran) == ("completed", list(range(14)))
