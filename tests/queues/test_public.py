"""The public surface: declaring, enqueueing, publishing, verbs, signals, async."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest
from django.db import transaction
from django.test import override_settings

from tests import launcher
from tests.contract.jobs import haunt
from tests.errors import invalid
from tests.races.roles import Note, enqueue_notes
from vtrr_django import (
    ConfigurationError,
    Queue,
    RetryPolicy,
    UnknownQueueError,
    ValidationError,
    get_queue,
    signals,
)

# The contract tests cover the differences between stores.
pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(store, make_queue):
    """A queue of its own, declared in settings, in each store."""
    return make_queue(LEASE_SECONDS=30)


@pytest.fixture
def work(queue):
    return queue.task(lambda self: None)


def waiting(queue: Queue) -> int:
    stats = queue.stats()
    return int(stats["ready"] + stats["scheduled"])


def test_a_task_is_still_a_function(queue):
    @queue.task
    def work(self: Any, a: int) -> int:
        """Doc."""
        return a + self.request.vtrr_timeouts

    assert work(3) == 3
    assert work.__doc__ == "Doc."
    assert waiting(queue) == 0


def test_one_handler_per_message_type(queue):
    @queue.handler
    def one(message: Note) -> None: ...

    with pytest.raises(ValueError, match="Note"):

        @queue.handler
        def two(message: Note) -> None: ...


@pytest.mark.extended
@pytest.mark.parametrize(
    ("options", "runs"),
    [
        ({}, 3),
        ({"max_retries": 0}, 1),
        ({"max_retries": 1}, 2),
        ({"max_retries": 4}, 5),
        ({"max_retries": None}, 3),  # no end of self.retry(); a bug is no reason to go on for ever
        ({"default_retry_delay": 3600}, 3),
        ({"retry_backoff": True, "retry_kwargs": {"max_retries": 0}}, 3),
        ({"autoretry_for": (KeyError,), "max_retries": 0}, 1),
        ({"autoretry_for": (KeyError,), "retry_kwargs": {"max_retries": 5}}, 1),
        ({"autoretry_for": (LookupError,), "default_retry_delay": 0, "max_retries": 1}, 2),
        ({"autoretry_for": (LookupError,), "retry_kwargs": {"max_retries": 1, "countdown": 0}}, 2),
    ],
    ids=str,
)
@pytest.mark.parametrize("kind", ["task", "handler"])
def test_a_task_is_retried_as_often_as_it_says_itself(options, runs, kind, make_queue):
    policy = {"max_retries": 2, "backoff": "constant", "base_delay": 0.0, "jitter": False}
    queue = make_queue(RETRY=policy)
    attempts: list[object] = []

    def work(self: Any) -> None:
        attempts.append(self)
        raise IndexError

    def handle(message: Note) -> None:
        work(message)

    if kind == "task":
        queue.task(**options)(work).enqueue(partition_key="a")
    else:
        queue.handler(**options)(handle)
        queue.publish(Note())
    assert queue.worker().run_burst().failed == 1
    assert len(attempts) == runs


def test_a_policy_of_the_handler_counts_alone(queue):
    attempts: list[object] = []

    @queue.handler(policy=RetryPolicy(max_retries=2, base_delay=0), max_retries=0)
    def handle(message: Note) -> None:
        attempts.append(message)
        raise LookupError

    queue.publish(Note())
    assert queue.worker().run_burst().failed == 1
    assert len(attempts) == 3


@pytest.mark.parametrize("option", ["queue", "rate_limit"])
def test_unsupported_task_options_are_refused_at_decoration(queue, option):
    with pytest.raises(TypeError, match=f"(?s){option}.*max_retries"):
        queue.task(**{option: 1})


def test_a_soft_time_limit_must_be_below_the_hard_one(queue):
    with invalid("soft_time_limit"):
        queue.task(soft_time_limit=10, time_limit=5)


BAD_JOBS: list[tuple[dict[str, Any], str]] = [
    ({"args": [float("nan")]}, r"tasks\[1\].args\[0\]"),
    ({"args": ["x" * 2_000_000]}, "MAX_PAYLOAD_BYTES"),
    ({"args": 5}, r"tasks\[1\]"),
    ({"args": [1, 2, 3]}, r"tasks\[1\]"),
    ({"kwargs": {"nope": 1}, "args": [1]}, r"tasks\[1\]"),
    ({"kwargs": [1]}, r"tasks\[1\]"),
    ({"args": [1], "weight": 0}, r"tasks\[1\].weight"),
    ({"args": [1], "weight": None}, r"tasks\[1\].weight"),
    ({"args": [1], "priority": 101}, r"tasks\[1\].priority"),
    ({"args": [1], "delay": -1}, r"tasks\[1\].delay"),
    ({"args": [1], "scheduled_at": datetime(2026, 1, 1)}, r"tasks\[1\].scheduled_at.*aware"),  # noqa: DTZ001
    ({"args": [1], "delay": 1, "scheduled_at": datetime(2026, 1, 1, tzinfo=UTC)}, "scheduled_at"),
    ({"args": [1], "id": "has space"}, r"tasks\[1\].id"),
    ({"args": [1], "msg_id": ""}, r"tasks\[1\].msg_id"),
    ({"args": [1], "parent_id": "a b"}, r"tasks\[1\].parent_id"),
    ({"args": [1], "wieght": 1}, r"tasks\[1\].wieght"),
    (7, r"tasks\[1\]"),
]


@pytest.mark.parametrize(("bad", "message"), BAD_JOBS, ids=[str(i) for i in range(len(BAD_JOBS))])
def test_one_bad_item_and_nothing_is_written(queue, bad, message):
    @queue.task
    def work(self: Any, a: Any, b: Any = None) -> None: ...

    with pytest.raises(ValidationError, match=message):
        work.queue(partition_key="acme", tasks=[{"args": [1]}, bad, {"args": [2]}])
    assert waiting(queue) == 0


@pytest.mark.parametrize("key", ["", None, True, "a\0b", "a\nb", "x" * 256, "\ud800", b"x"])
def test_a_bad_partition_key_is_refused(queue, work, key):
    with pytest.raises(ValidationError, match="partition_key"):
        work.queue(partition_key=key, tasks=[{}])
    with pytest.raises(ValidationError, match="partition_key"):
        work.enqueue(partition_key=key)
    assert waiting(queue) == 0


@pytest.mark.stores("postgres", "redis")
def test_a_queue_in_another_database_waits_for_the_callers_transaction(store, queue, work):
    with transaction.atomic():
        work.enqueue(partition_key="a")
        transaction.set_rollback(True)
    assert waiting(queue) == 0
    with transaction.atomic():
        job_id = work.enqueue(partition_key="a")
        [at_once] = work.queue(partition_key="a", tasks=[{}], on_commit=False)
        [message] = queue.publish_many([Note()], on_commit=False)
        assert waiting(queue) == 2
    assert {one.id for one in queue.lease(3)} == {job_id, at_once, message}


def test_a_receiver_that_raises_harms_no_job(queue, work, listen, caplog):
    listen(signals.job_finished, queue).side_effect = LookupError("receiver broke")
    work.enqueue(partition_key="a")
    assert queue.worker().run_burst().succeeded == 1
    assert "receiver broke" in caplog.text


def test_a_delay_and_the_number_of_leases_are_validated(queue):
    queue.publish(Note())
    with invalid("n"):
        queue.lease(0)
    with invalid("delay"):
        queue.snooze(queue.lease()[0], -1)


def test_steering_checks_what_it_is_told(queue):
    for share in (0, -1, float("nan"), "2", True):
        with pytest.raises(ValidationError, match="share"):
            queue.set_partition("a", share=share)
    for limit in (0, -1, 1.5, "2", True):
        with pytest.raises(ValidationError, match="limit"):
            queue.set_partition("a", limit=limit)
    with pytest.raises(ValidationError, match="ids"):
        queue.cancel(["a b"])
    with pytest.raises(ValidationError, match="partition_key"):
        queue.pause("a\n")
    assert queue.partitions() == []


@pytest.mark.stores("sqlite", "redis")
def test_shares_come_from_settings(make_queue):
    asked: list[str] = []

    def share_of(partition_key: str) -> float | None:
        asked.append(partition_key)
        return 3.0 if partition_key == "gold" else None

    queue = make_queue(SHARES=share_of)
    for key in ("gold", "iron"):
        enqueue_notes(queue, key, 40)
    assert asked == ["gold", "iron"]
    leased = [one.partition_key for one in queue.lease(40)]
    assert (leased.count("gold"), leased.count("iron")) == (30, 10)


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize("chosen", [True, False])
def test_requeueing_asks_for_the_share_anew(make_queue, chosen):
    shares = {"gold": 3.0, "iron": 1.0}
    queue = make_queue(SHARES=shares.get)
    for key in shares:
        queue.publish(Note(), partition_key=key)
    ids = [job.id for job in queue.lease(2) if queue.fail(job, "r")]
    shares |= {"gold": 5.0, "iron": 0.5}
    assert set(queue.requeue(ids if chosen else None, limit=2)) == set(ids)
    assert {one.partition_key: one.share for one in queue.partitions()} == shares


@pytest.mark.stores("sqlite", "redis")
def test_requeueing_all_goes_on_behind_letters_that_are_none(store, make_queue, monkeypatch):
    """Whose jobs are live, more of them than are asked for a share at once."""
    monkeypatch.setattr("vtrr_django.queues.requeue._CHUNK", 2)
    queue = make_queue(SHARES={"gold": 3.0})
    for _ in range(3):
        queue.publish(Note(), partition_key="gold")
    ids = [job.id for job in queue.lease(3) if queue.fail(job, "r")]
    live = [queue.publish(Note()) for _ in range(5)]
    haunt(store, queue.engine, ids[0], live)
    assert queue.requeue(limit=2) == ids[:2]
    assert queue.requeue() == ids[2:]
    assert queue.requeue() == []
    assert (queue.stats()["failed"], queue.stats()["ready"]) == (0, 8)


@pytest.mark.parametrize(
    ("vtrr", "message"),
    [
        (7, "VTRR"),
        ({"QUEUE": {}}, r"VTRR\W+QUEUE\b.*QUEUES"),
        ({"QUEUES": {}}, "QUEUES"),
        ({"QUEUES": {"a": {"ENGIN": "orm"}}}, "ENGINE"),
        ({"QUEUES": {"a": {"engine": "orm"}}}, "ENGINE"),
        ({"QUEUES": {"a": {"ENGINE": "orn"}}}, "orm"),
        ({"QUEUES": {"a": {"LEASE_SECONDS": True}}}, "LEASE_SECONDS"),
        ({"QUEUES": {"a": {"HEARTBEAT": 1}}}, "HEARTBEAT"),
        ({"QUEUES": {"a": {"COST": "time"}}}, "COST"),
        ({"QUEUES": {"a": {"SHARES": "no.such.path"}}}, "SHARES"),
        ({"QUEUES": {"a": {"SHARES": {True: 3}}}}, r"a\W+SHARES\W+True"),
        ({"QUEUES": {"a": {"SHARES": {None: 3}}}}, r"SHARES\W+None"),
        ({"QUEUES": {"a": {"SHARES": {"x" * 256: 3}}}}, "SHARES"),
        ({"QUEUES": {"a": {"SHARES": {"a\n": 3}}}}, "SHARES"),
        *(({"QUEUES": {"a": {"HEALTH_MAX_READY": bad}}}, "MAX_READY") for bad in (-1, 1.5, True)),
        *(({"QUEUES": {"a": {"HEALTH_MAX_WAIT": bad}}}, "HEALTH_MAX_WAIT") for bad in (0, "1m")),
        *(({"LONG_POLLS": bad}, "LONG_POLLS") for bad in (-1, 1001, True, "many", 1.5)),
        *(({"TENANT_NAMES": bad}, "TENANT_NAMES") for bad in (["acme"], "tests.no_such_name")),
        ({"SECRET": 5}, "SECRET"),
        ({"MAX_PAYLOAD_BYTES": "many"}, "MAX_PAYLOAD_BYTES"),
    ],
)
def test_wrong_settings_are_refused_with_their_path(vtrr, message):
    with override_settings(VTRR=vtrr), pytest.raises(ConfigurationError, match=message):
        get_queue("default").config  # noqa: B018 - reading it is the test


def test_a_secret_is_never_shown_in_an_error():
    with (
        override_settings(VTRR={"SECRET": ["CANARY", 5]}),
        pytest.raises(ConfigurationError) as caught,
    ):
        get_queue("default").config  # noqa: B018 - reading it is the test
    assert "CANARY" not in str(caught.value)


@pytest.mark.stores("sqlite", "redis")
def test_a_lease_call_that_reclaims_a_job_sends_the_signal(store, queue, listen):
    reclaimed = listen(signals.job_reclaimed, queue)
    job_id = queue.publish(Note())
    for _ in range(5):
        assert len(queue.lease()) == 1
        store.advance(queue.name, 60)
    assert queue.lease() == []
    sent = [(call.kwargs["job_id"], call.kwargs["dead"]) for call in reclaimed.call_args_list]
    assert sent == [(job_id, False)] * 4 + [(job_id, True)]


def test_tasks_of_an_undeclared_queue_can_be_imported():
    with override_settings(VTRR={"QUEUES": {"uploads": {}}}):
        queue = get_queue("forgotten")

        @queue.task
        def one(self: Any) -> None: ...

        @queue.task
        def two(self: Any) -> None: ...

        with pytest.raises(UnknownQueueError, match="forgotten"):
            two.enqueue(partition_key="a")


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ({"ENGINE": "shop.engines.Custom"}, "ENGINE.*Must be 'orm' or 'redis'"),
        ({"DATABASE": "nope"}, "DATABASE.*nope"),
    ],
)
def test_an_invalid_engine_or_database_is_named(settings, config, message):
    settings.VTRR = {"QUEUES": {"odd": config}}
    with pytest.raises(ConfigurationError, match=message):
        get_queue("odd").lease()


@pytest.mark.extended
def test_importing_and_asking_for_a_queue_needs_no_settings():
    code = "from vtrr_django import Discard, RetryPolicy, Snooze, get_queue; print(get_queue('x'))"
    env = {"DJANGO_SETTINGS_MODULE": None}
    ended = launcher.run("-W", "error", "-c", code, env=env, fresh=True)
    assert (ended.out, ended.err) == ("<Queue 'x'>\n", "")


@pytest.mark.parametrize("seconds", [0, 0.5, -1, "30", True, float("nan"), float("inf"), 1e10])
def test_the_length_of_a_lease_has_bounds(queue, seconds):
    queue.put_all([{"task": "a"}])
    with pytest.raises(ValidationError, match="lease_seconds"):
        queue.lease(lease_seconds=seconds)
    [job] = queue.lease()
    with pytest.raises(ValidationError, match="lease_seconds"):
        queue.renew(job, lease_seconds=seconds)


@pytest.mark.stores("sqlite", "redis")
def test_jobs_of_many_tasks_are_all_put_or_none(queue):
    items: list[dict[str, Any]] = [{"task": "a"}, {"task": "b", "partition_key": "p", "args": [1]}]
    with invalid("jobs[2].weight"):
        queue.put_all([*items, {"task": "c", "weight": 0}], path="jobs")
    with invalid("jobs[0].task"):
        queue.put_all([{}], path="jobs")
    assert queue.depth().ready == 0
    ids = queue.put_all(items, path="jobs")
    found = {job.id: (job.task_name, job.partition_key, job.args) for job in queue.lease(5)}
    assert found == {ids[0]: ("a", "", []), ids[1]: ("b", "p", [1])}
    assert queue.put_all([]) == []
