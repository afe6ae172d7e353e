"""What an open transaction of a request does to others, and what a rollback leaves: nothing."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from django.db import connections, transaction

from tests.engine_calls import finish_and_lease
from tests.races.roles import Note, Rollback, enqueue_notes
from tests.races.stores import many_writers, one_writer, other_levels, unhindered
from tests.races.threads import Background, open_transaction
from tests.races.waiting import until
from vtrr_django import Queue
from vtrr_django.domain.job import LeasedJob, Outcome, OutcomeKind
from vtrr_django.models import Job, Partition

pytestmark = pytest.mark.extended


def _atomic(queue: Queue) -> Any:
    return transaction.atomic(using=queue.engine.transaction_alias or "default")


def test_a_rollback_leaves_no_job(store, make_queue):
    queue = make_queue()
    with pytest.raises(Rollback), _atomic(queue):
        queue.publish(Note(), partition_key="a")
        queue.publish(Note(), partition_key="a", msg_id="m")
        queue.publish(Note(), partition_key="a", delay=3600)
        raise Rollback
    assert store.live(queue.name) == {}
    assert queue.lease() == []
    again = queue.publish(Note(), partition_key="a", msg_id="m")
    assert [job.id for job in queue.lease(10)] == [again]


@many_writers
@pytest.mark.parametrize(
    ("known", "ids"), [(True, {}), (False, {}), (True, {"msg_id": "{}"}), (False, {"id": "{}"})]
)
def test_enqueues_of_one_tenant_do_not_wait_for_each_other(store, make_queue, known, ids):
    queue = make_queue()
    if known:
        queue.publish(Note(), partition_key="a")

    def publish(name: str) -> Callable[[], str]:
        options = {key: value.format(name) for key, value in ids.items()}
        return lambda: queue.publish(Note(), partition_key="a", **options)

    def in_transaction() -> None:
        with _atomic(queue):
            publish("middle")()
            publish("late")()

    with open_transaction(queue.engine, publish("m")):
        # Before and behind "m" in every index, committed while its transaction is open.
        Background(in_transaction).result()
        Background(publish("a")).result()
        Background(publish("z")).result()
        assert len(Background(lambda: queue.lease(10)).result()) == 4 + known
    assert len(queue.lease(10)) == 1


@many_writers
def test_tenants_with_the_same_msg_id_do_not_wait_for_each_other(store, make_queue):
    queue = make_queue()

    def publish(key: str) -> Callable[[], str]:
        return lambda: queue.publish(Note(), partition_key=key, msg_id="invoice.pdf")

    with open_transaction(queue.engine, publish("acme")):
        others = {Background(publish(key)).result() for key in ("globex", "initech", "")}
        assert {job.id for job in Background(lambda: queue.lease(10)).result()} == others
    assert [job.partition_key for job in queue.lease(10)] == ["acme"]


@one_writer
def test_enqueues_take_turns_where_there_is_one_writer(store, make_queue):
    # Here the second must wait: that it does so patiently, with no "database is locked",
    # and that both are stored, is what can be asked for.
    queue = make_queue()

    def publish() -> str:
        with _atomic(queue):
            return queue.publish(Note(), partition_key="a")

    with open_transaction(queue.engine, publish):
        others = [Background(publish), Background(publish)]
        assert store.live(queue.name) == {}
    ids = {other.result() for other in others}
    assert ids < {job.id for job in queue.lease(10)}


def _fresh_lease(queue: Queue) -> LeasedJob:
    queue.publish(Note(), partition_key="a")
    return queue.lease()[0]


def _ack_all(queue: Queue, jobs: list[LeasedJob]) -> list[bool]:
    acks = [Outcome(kind=OutcomeKind.ACK, job_id=job.id, token=job.token) for job in jobs]
    return finish_and_lease(queue.source, acks, 0, worker_id="w")[0]


VERBS: dict[str, Callable[[Queue], Callable[[], Any]]] = {
    "lease_all": lambda q: lambda: q.lease(1000) or pytest.fail("nothing to lease"),
    "ack_all": lambda q: (lambda jobs: lambda: all(_ack_all(q, jobs)))(q.lease(1000)),
    "ack": lambda q: (lambda job: lambda: q.ack(job))(_fresh_lease(q)),
    "fail": lambda q: (lambda job: lambda: q.fail(job, "no"))(_fresh_lease(q)),
    "retry": lambda q: (lambda job: lambda: q.retry(job))(_fresh_lease(q)),
    "release": lambda q: (lambda job: lambda: q.release(job))(_fresh_lease(q)),
    "renew": lambda q: (lambda job: lambda: q.renew(job))(_fresh_lease(q)),
    "reclaim": lambda q: lambda: q.reclaim() + 1,
    "pause": lambda q: lambda: q.pause("a") or True,
    "limit": lambda q: lambda: q.set_partition("a", limit=2) or True,
    "cancel": lambda q: (lambda job_id: lambda: q.cancel(job_id))(
        q.publish(Note(), partition_key="a")
    ),
    "purge": lambda q: lambda: q.purge("a"),
}


def _does_not_wait(queue: Queue, verb: str, backlog: int) -> None:
    queue.publish(Note(), partition_key="a", msg_id="known")
    enqueue_notes(queue, "a", backlog - 1)
    act = VERBS[verb](queue)

    def enqueue() -> None:
        queue.publish(Note(), partition_key="a")
        queue.publish(Note(), partition_key="a", msg_id="new")
        queue.publish(Note(), partition_key="a", delay=60)

    with open_transaction(queue.engine, enqueue):
        assert Background(act).result(30)


@many_writers
@pytest.mark.parametrize("backlog", [1, pytest.param(300, marks=pytest.mark.slow)])
@pytest.mark.parametrize("verb", VERBS)
def test_no_verb_waits_for_a_transaction_that_enqueued(store, make_queue, verb, backlog):
    _does_not_wait(make_queue(), verb, backlog)


@unhindered
def test_the_last_ack_does_not_wait_for_a_transaction_that_enqueued(store, make_queue):
    _last_ack_does_not_wait(make_queue())


def _last_ack_does_not_wait(queue: Queue) -> None:
    last = _fresh_lease(queue)
    with open_transaction(queue.engine, lambda: queue.publish(Note(), partition_key="b")):
        assert Background(lambda: queue.ack(last)).result(30)


@pytest.fixture
def repeatable_read(store, monkeypatch):
    """Have the database's own default, where Django's is READ COMMITTED."""
    options = connections.settings[store.alias].setdefault("OPTIONS", {})
    monkeypatch.setitem(options, "isolation_level", "repeatable read")
    connections[store.alias].close()
    yield
    monkeypatch.undo()
    connections[store.alias].close()


@pytest.mark.slow
@other_levels
@pytest.mark.parametrize("verb", VERBS)
def test_no_verb_waits_under_repeatable_read(store, repeatable_read, make_queue, verb):
    _does_not_wait(make_queue(), verb, backlog=1)


@other_levels
def test_the_last_ack_does_not_wait_under_repeatable_read(store, repeatable_read, make_queue):
    _last_ack_does_not_wait(make_queue())


def test_looking_waits_for_nobody(store, make_queue):
    queue = make_queue()
    queue.publish(Note(), partition_key="a")
    with open_transaction(queue.engine, lambda: queue.publish(Note(), partition_key="a")):
        assert Background(queue.stats).result(30)["ready"] == 1
        assert Background(queue.partitions).result(30)[0].ready == 1


@unhindered
@pytest.mark.parametrize("again", [{"msg_id": "known"}, {"id": "known"}], ids=["msg_id", "id"])
def test_no_worker_waits_for_a_transaction_that_published_again(store, make_queue, again):
    queue = make_queue()
    queue.publish(Note(), partition_key="a", **again)

    def run() -> bool:
        return queue.ack(queue.lease()[0])

    with open_transaction(queue.engine, lambda: queue.publish(Note(), partition_key="a", **again)):
        assert Background(run).result(30)


@unhindered
def test_no_enqueue_waits_for_a_transaction_that_published_again(store, make_queue):
    queue = make_queue()

    def publish():
        queue.publish(Note(), partition_key="a", msg_id="known")

    publish()
    with open_transaction(queue.engine, publish):
        assert Background(lambda: queue.publish(Note(), partition_key="b")).result(30)


@many_writers
def test_a_job_that_is_being_finished_does_not_delay_the_other_shutdown_marks(store, make_queue):
    queue = make_queue()
    enqueue_notes(queue, "a", 2)
    finishing, running = jobs = queue.lease(2)
    marked = Job.objects.using(queue.config.database).filter(stopping_token=running.token)
    with open_transaction(queue.engine, lambda: queue.ack(finishing)):
        marking = Background(lambda: queue.engine.mark_stopping({j.token: j.id for j in jobs}))
        until(marked.exists, "the running job's mark")
    marking.result()


@pytest.mark.stores("mariadb")
def test_a_waiting_lease_does_not_deadlock_with_the_holder_of_its_tenant(store, make_queue):
    queue, connection = make_queue(), connections[store.alias]
    enqueue_notes(queue, "a", 2)
    rows = Partition.objects.using(store.alias).filter(queue=queue.name)
    [pk] = rows.values_list("pk", flat=True)
    waiting = (
        "SELECT 1 FROM information_schema.processlist WHERE db = DATABASE() "
        "AND info LIKE '%FOR UPDATE' AND id <> CONNECTION_ID() AND time >= 1"
    )
    errors = []

    def record_errors(execute, *arguments):
        try:
            return execute(*arguments)
        except Exception as error:
            errors.append(error.args[0])
            raise

    def lease():
        with connections[store.alias].execute_wrapper(record_errors):
            return queue.lease()

    with _atomic(queue), connection.cursor() as cursor:
        row = Partition.objects.using(store.alias).select_for_update().get(pk=pk)
        leasing = Background(lease)
        until(lambda: cursor.execute(waiting), "the lease to wait")
        row.virtual_time += 1
        row.save()
    assert len(leasing.result()) == 1
    assert 1213 not in errors  # ER_LOCK_DEADLOCK
