"""A cutover by logical replication, which copies rows but not sequences."""

from uuid import uuid4

import pytest
from django.db import IntegrityError, connections, transaction

from tests.contract.jobs import outcome, put, take
from tests.engines.test_procedures import run
from vtrr_django import StoreUnavailable
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.models import BatchMember

pytestmark = [
    pytest.mark.extended,
    pytest.mark.stores("postgres"),
    pytest.mark.all_versions,
    pytest.mark.psycopg2,
]


@pytest.fixture
def cut_over(store):
    def restart_sequences():
        ours = "relkind = 'S' AND relname ~ '^vtrr_django_'"
        run(connections[store.alias], f"SELECT setval(oid, 1, false) FROM pg_class WHERE {ours}")

    restart_sequences()
    return restart_sequences


def outcomes(engine, kind, count):
    put(engine, *"a" * count)
    return [outcome(kind, job) for job in take(engine, count)]


@pytest.mark.parametrize("procedures", [True, False])
@pytest.mark.parametrize("kind", [OutcomeKind.ACK, OutcomeKind.FAIL])
def test_the_history_keeps_every_job(store, cut_over, kind, procedures, request, caplog):
    if not procedures:
        request.getfixturevalue("portable")
    engine = store.engine()
    for _ in range(2):
        assert engine.finish(outcomes(engine, kind, 30)) == [True] * 30
        cut_over()
    stats = engine.stats()
    assert stats.completed + stats.failed == 60
    assert "Advanced the sequences" in caplog.text


def test_jobs_and_members_of_batches_are_stored(store, make_queue, cut_over):
    queue = make_queue()
    task = queue.task(name="work")(lambda self: None)
    with queue.batch(partition_key="a"):
        task.queue("a", [{}] * 50)
    for items in ([{}], [{}, {}], [{"msg_id": "m"}]):
        cut_over()
        task.queue("b", items)
    assert len(queue.lease(100)) == 54
    cut_over()
    with queue.batch(partition_key="c"):
        task.queue("c", [{}] * 2)
    assert BatchMember.objects.using(store.alias).count() == 52


def test_only_the_first_of_the_projects_transactions_fails(store, cut_over):
    engine = store.engine()
    put(engine, *"a" * 30)
    cut_over()
    with pytest.raises(IntegrityError, match="replication"), transaction.atomic(store.alias):
        put(engine, "a")
    with transaction.atomic(store.alias):
        put(engine, "a")
    assert engine.depth().ready == 31


def test_a_role_that_cannot_advance_them_is_told_what_to_run(store, cut_over):
    engine, connection, role = store.engine(), connections[store.alias], f"vtrr_{uuid4().hex}"
    *earlier, last = outcomes(engine, OutcomeKind.FAIL, 30)
    engine.finish(earlier)
    cut_over()
    run(connection, f"CREATE ROLE {role}; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}")
    try:
        run(connection, f"SET ROLE {role}")
        with pytest.raises(StoreUnavailable, match="sqlsequencereset"):
            engine.finish([last])
    finally:
        run(connection, f"RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}")
    assert engine.finish([last]) == [True]
