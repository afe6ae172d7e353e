"""An idle worker starts a new job without waiting for its next poll, which is an hour away."""

import threading
from contextlib import closing, contextmanager
from dataclasses import dataclass
from itertools import takewhile

import pytest
import redis
from django.db import connections, transaction
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.clock import Clock
from tests.worker.fakes import logged, running, wait_until
from tests.worker.test_fetcher import make_fetcher
from vtrr_django import get_queue
from vtrr_django.connections import DjangoHooks
from vtrr_django.domain.leasing.request import (
    Wait,
)
from vtrr_django.engines.redis.listener import subscribe
from vtrr_django.engines.sql import notify
from vtrr_django.execution import listening
from vtrr_django.worker import fetcher

HOUR = 3600
waking = pytest.mark.stores("sqlite", "postgres", "redis")


@dataclass
class Note:
    text: str = ""


@pytest.fixture
def queue(make_queue):
    return make_queue(RECLAIM_INTERVAL=HOUR)


@contextmanager
def idle_worker(*queues, **options):
    """Yield the texts of the notes that have run, and a function that waits for an idle worker."""
    ran = []

    def handle(note: Note):
        ran.append(note.text)

    for queue in queues:
        queue.handler(handle)
    options |= {"poll_interval": HOUR, "backoff_interval": HOUR, "hooks": DjangoHooks()}
    with running(queues, **options) as run:
        states = run.internals.fetcher.queues

        def is_idle():
            # The listener reports every queue when it connects, which sets woken_at.
            return all(
                state.woken_at and not (state.active or state.executors or state.wake_at < 1e300)
                for state in states
            )

        wait_until(is_idle)
        yield ran, lambda: wait_until(is_idle)


@waking
def test_a_reserved_slot_wakes_although_other_tenants_are_waiting(make_queue):
    queue = make_queue(RECLAIM_INTERVAL=HOUR, MAX_CONCURRENCY=4, RESERVE=1)
    for key in "ab" * 3:
        queue.publish(Note("flood"), partition_key=key)
    assert len(queue.lease(3)) == 3
    with idle_worker(queue) as (ran, _):
        queue.publish(Note("new"), partition_key="c")
        wait_until(lambda: ran == ["new"])


def single(queue):
    return lambda: queue.publish(Note("new"))


def with_msg_id(queue):
    return lambda: queue.publish(Note("new"), msg_id="m")


def in_a_transaction(queue):
    return transaction.atomic(using=queue.config.database)(single(queue))


def queue_resumed(queue):
    queue.pause()
    queue.publish(Note("new"))
    return queue.resume


def tenant_resumed(queue):
    queue.pause("a")
    queue.publish(Note("new"), partition_key="a")
    return lambda: queue.resume("a")


def released(queue):
    queue.publish(Note("new"))
    [job] = queue.lease()
    return lambda: queue.release(job)


def below_its_limit(queue):
    queue.set_partition("", limit=1)
    queue.publish(Note("old"))
    queue.publish(Note("new"))
    [job] = queue.lease()
    return lambda: queue.ack(job)


@pytest.mark.extended
@waking
@pytest.mark.parametrize(
    "prepare",
    [
        single,
        with_msg_id,
        in_a_transaction,
        queue_resumed,
        tenant_resumed,
        released,
        below_its_limit,
    ],
)
def test_a_job_that_becomes_available_wakes_the_worker(queue, prepare, monkeypatch):
    monkeypatch.setattr(notify, "NOTIFY_INTERVAL", 0)
    monkeypatch.setattr(listening, "NOTIFY_INTERVAL", HOUR)  # No second report.
    make_available = prepare(queue)
    with idle_worker(queue) as (ran, _):
        make_available()
        wait_until(lambda: ran == ["new"])


@waking
def test_the_queues_of_a_store_share_one_listener(store, settings):
    names = [store.new_name(), store.new_name()]
    settings.VTRR = {"QUEUES": {name: store.settings() for name in names}}
    with idle_worker(*map(get_queue, names)) as (ran, until_idle):
        for count, name in enumerate(names, 1):
            get_queue(name).publish(Note(name))
            wait_until(lambda count=count: ran == names[:count])
            until_idle()
        assert len(listeners(*names)) == 1
    wait_until(lambda: not listeners(*names))


def listeners(*names):
    wanted = [f"vtrr-listener-{name}" for name in names]
    return [thread for thread in threading.enumerate() if thread.name in wanted]


@pytest.mark.stores("postgres", "redis")
@pytest.mark.disrupts_store
def test_the_listener_reconnects(store, queue, caplog, monkeypatch):
    monkeypatch.setattr("vtrr_django.execution.logs.FIRST_PAUSE", 0.01)
    caplog.set_level("INFO", "vtrr_django.worker")
    with idle_worker(queue) as (ran, until_idle):
        if queue.config.engine == "redis":
            assert queue.engine.commands.call("CLIENT", "KILL", "TYPE", "pubsub") == 1
        else:
            with connections[store.alias].cursor() as cursor:
                cursor.execute(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
                    "WHERE datname = current_database() AND query LIKE 'LISTEN%'"
                )
        wait_until(lambda: "recovered" in caplog.text)
        until_idle()
        queue.publish(Note("new"))
        wait_until(lambda: ran)
    assert len(logged(caplog, "WARNING")) == 1


@pytest.mark.stores("redis")
def test_a_redis_listener_fails_if_its_client_has_replaced_the_socket(store, disposable_redis):
    client = disposable_redis.client(
        retry=Retry(NoBackoff(), 3), retry_on_error=[redis.ConnectionError]
    )
    with closing(subscribe(client, {"channel": "q"})) as listener:
        client.client_kill_filter(_type="pubsub")
        with pytest.raises(redis.ConnectionError):
            wait_until(lambda: listener.read() is None)


@pytest.mark.stores("redis")
def test_a_redis_user_without_channels_can_enqueue_and_polls(store, own_redis, make_queue):
    server = own_redis(acl="user default on nopass ~vtrr:* resetchannels +@all")
    queue = make_queue(URL=server.url(), CACHE=None)
    assert queue.source.open_listener([queue.source]) is None
    queue.publish(Note())
    queue.resume()
    assert len(queue.lease()) == 1


@pytest.mark.stores("sqlite")
def test_sqlite_is_queried_again_when_its_file_changes(queue, monkeypatch):
    clock = Clock()
    monkeypatch.setattr(notify, "time", clock)
    with closing(queue.source.open_listener([queue.source])) as listener:
        queue.publish(Note())
        assert listener.read() == [queue.name]
        clock.sleep(2)
        assert listener.read() == [], "The file has not changed."
        wait_until(lambda: queue.publish(Note()) and listener.read())


@waking
def test_notify_can_be_turned_off(make_queue):
    queue = make_queue(NOTIFY=False)
    assert queue.source.open_listener([queue.source]) is None


@pytest.mark.stores("postgres")
def test_a_connection_pooler_is_not_listened_through(queue, monkeypatch):
    # A pooler reports its own number to the client, instead of the server's process id.
    monkeypatch.setattr("psycopg.ConnectionInfo.backend_pid", -1)
    assert queue.source.open_listener([queue.source]) is None


@pytest.fixture
def notifications(store, queue):
    """A function that counts the queue's PostgreSQL notifications since its last call."""
    connection = connections[store.alias]

    def count():
        with connection.cursor() as cursor:
            cursor.execute(f"NOTIFY {notify.CHANNEL}, 'end'")
        payloads = (one.payload for one in listener.notifies())
        return list(takewhile("end".__ne__, payloads)).count(queue.name)

    params = connection.get_connection_params()
    with connection.Database.connect(**params, autocommit=True) as listener:
        listener.execute(f"LISTEN {notify.CHANNEL}")
        yield count


@pytest.mark.stores("postgres")
def test_postgresql_is_not_notified_for_every_job(store, queue, notifications, monkeypatch):
    monkeypatch.setattr(notify, "NOTIFY_INTERVAL", 0)
    with transaction.atomic(using=store.alias):
        queue.publish(Note())
        transaction.set_rollback(True, using=store.alias)
    assert notifications() == 0
    for _ in range(2):
        queue.publish(Note())
    assert notifications() == 2
    queue.lease()
    notifications()
    queue.publish(Note(), partition_key="other")
    assert notifications() == 0, "A job is waiting, so no worker is idle."
    queue.purge()
    monkeypatch.setattr(notify, "NOTIFY_INTERVAL", HOUR)
    for _ in range(5):
        queue.publish(Note())
    assert notifications() == 1


@pytest.mark.stores("postgres")
def test_a_notification_is_reported_again_for_those_left_out_after_it(queue):
    reports = []
    thread = listening.ListenerThread([queue.source], reports.append)
    thread.start()
    try:
        wait_until(lambda: reports)  # It has connected.
        queue.publish(Note())
        wait_until(lambda: reports[1:] == [{queue.name}, {queue.name}])
    finally:
        thread.stop()
        thread.join()


def test_a_report_during_an_empty_poll_causes_another():
    made, executor = make_fetcher(HOUR, HOUR), fetcher.ExecutorState()
    poll = made.next_turn(executor)
    made.on_jobs(["memory"])
    made.succeeded(poll, 0)
    assert made.next_turn(executor).is_poll


def test_wakeups_that_find_nothing_are_spaced_out():
    made, executor = make_fetcher(HOUR, HOUR), fetcher.ExecutorState()
    gaps = []
    for found in [0] * 7 + [1]:
        made.on_jobs(["memory"])
        turn = made.next_turn(executor)
        made.succeeded(turn, found)
        gaps.append(turn.queue.wake_gap)
    assert gaps == [0.005, 0.01, 0.02, 0.04, 0.08, 0.16, 0.2, 0]


@pytest.mark.extended
@pytest.mark.stores("postgres", "redis")
@pytest.mark.parametrize("setting", ["RATE", "PARTITION_RATE", None])
def test_a_worker_wakes_when_a_rate_or_throttle_lets_a_job_start(make_queue, setting):
    queue = make_queue(RECLAIM_INTERVAL=HOUR, **({setting: "20/s burst 1"} if setting else {}))
    with idle_worker(queue) as (ran, _):
        queue.throttle(0.1, *([] if setting == "RATE" else [""]))
        queue.put_all([{"task": "Note", "args": [{}]}] * 3)
        wait_until(lambda: len(ran) == 3)


def test_new_jobs_dont_wake_a_worker_while_the_whole_queue_must_wait(monkeypatch):
    monkeypatch.setattr(fetcher, "time", clock := Clock())
    turns = make_fetcher(HOUR, HOUR)
    tracker = turns.queues[0].tracker
    turns.on_wait(0, Wait(30, whole_queue=True))
    turns.on_jobs([tracker.name])
    assert turns.queues[0].wake_at == clock.now + 30
    turns.next_turn(fetcher.ExecutorState())  # This poll reports no wait, as after resume().
    turns.on_jobs([tracker.name])
    assert turns.queues[0].wake_at <= clock.now
