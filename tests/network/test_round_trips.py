"""The round trips of the frequent calls to a database, and the locks that they hold meanwhile."""

from contextlib import nullcontext
from unittest import mock

import pytest
from django.db import connections, transaction
from django.test.utils import CaptureQueriesContext

from tests.engine_calls import finish_and_lease
from tests.network.conftest import SECONDS
from tests.relay import Link
from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.models import JobResult
from vtrr_django.models.tables import QUEUE

pytestmark = pytest.mark.stores("postgres")

CONFIGS = {
    "weight": {},
    "runtime": {"COST": "runtime", "RESERVE": 1, "MAX_CONCURRENCY": 4},
    "limits": {"PARTITION_LIMIT": 1, "PARTITION_RATE": "9999/s", "SHARES": {"acme": 2}},
}


@pytest.mark.extended
@pytest.mark.parametrize("config", CONFIGS)
@pytest.mark.parametrize(("tenants", "locks"), [("a", 0), ("abc", 0), ("abc", 180), ("a", 1)])
def test_a_job_in_a_backlog_takes_one(site, config, tenants, locks, monkeypatch):
    # On a busy machine, this periodic work would be counted as that of the jobs.
    for name in ("FIRST_MEASURE", "FIRST_PRUNE"):
        monkeypatch.setattr(f"vtrr_django.execution.maintenance.{name}", 3600)
    site.configure(PREFETCH=1, **CONFIGS[config])
    counts = []

    @site.queue.task(name=f"count {config} {tenants} {locks}", store_result=True)
    def count(self):
        counts.append(site.relay.round_trips)
        return len(counts)

    for tenant in tenants:
        count.queue(
            tenant, [{"lock": n % locks if locks else None} for n in range(180 // len(tenants))]
        )
    with site.relayed_threads():
        site.queue.worker().run_burst()
    assert JobResult.objects.using(site.store.alias).count() == 180
    assert 1 <= (counts[120] - counts[20]) / 100 <= 1.2


@pytest.mark.stores("mariadb")
@pytest.mark.parametrize("slots", [1, 2])
def test_mariadb_holds_the_queues_lock_for_six_more_statements(site, slots):
    site.configure(COST="runtime")
    for tenant in "abcdefgh":
        site.enqueue(tenant, count=3)
    acks = [
        Outcome(kind=OutcomeKind.ACK, job_id=job.id, token=job.token)
        for job in site.queue.lease(slots)
    ]
    with CaptureQueriesContext(connections[site.store.alias]) as queries:
        site.queue.engine.exchange(LeaseRequest(acks, slots, "w", SECONDS))
    statements = [one["sql"] for one in queries]
    [locks] = (place for place, sql in enumerate(statements) if f"{QUEUE} q WHERE" in sql)
    assert statements.index("COMMIT") - locks - 1 == 6


@pytest.mark.parametrize("shares", [{}, {"acme": 2}], ids=["equal", "shares"])
@pytest.mark.parametrize(
    "options",
    [[{}], [{}] * 1000, [{"msg_id": "m"}], [{"msg_id": "m"}, {"msg_id": "n"}], [{"delay": 5}]],
    ids=["plain", "bulk", "msg_id", "bulk msg_ids", "delay"],
)
def test_an_enqueue_takes_at_most_three(site, shares, options):
    site.configure(SHARES=shares)
    site.enqueue("other", count=2)
    taken = []
    with site.relayed() as connection:
        connection.ensure_connection()
        for turn in ("new tenant", "known tenant"):
            items = [
                one | {"msg_id": one["msg_id"] + turn} if "msg_id" in one else one
                for one in options
            ]
            before = site.relay.round_trips
            site.queue.put_each("plain", [("acme", item) for item in items])
            taken.append(site.relay.round_trips - before)
    depth = site.queue.depth()
    assert depth.ready + depth.scheduled == 2 + 2 * len(options)
    assert max(taken) <= 3, taken


@pytest.mark.extended
@pytest.mark.parametrize("config", [*CONFIGS.values(), {"RATE": "99/s"}], ids=[*CONFIGS, "RATE"])
def test_no_transaction_is_open_while_a_reply_travels(site, config):
    site.configure(**config)
    own, seen = connections[site.store.alias], []
    busy = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND "
    busy += "state LIKE 'idle in transaction%'"

    def check(execute, *arguments):
        result = execute(*arguments)
        with own.cursor() as cursor:
            seen.append(cursor.execute(busy).fetchone()[0])
        return result

    with site.relayed() as connection, connection.execute_wrapper(check):
        site.enqueue("acme", count=9)
        site.enqueue("globex", msg_id="m")
        site.enqueue("initech")
        [job] = site.queue.lease()
        for kind in OutcomeKind:
            outcome = Outcome(kind=kind, job_id=job.id, token=job.token)
            done, [job] = finish_and_lease(site.queue.source, [outcome], 1, worker_id="w")
            assert done == [True]
        ack = Outcome(kind=OutcomeKind.ACK, job_id=job.id, token=job.token)
        with (
            transaction.atomic(site.store.alias),
            mock.patch.object(connection, "execute_wrappers", []),
        ):
            ended = site.queue.engine.finish_in_transaction(ack)
        site.queue.engine.after_commit(ack, ended)
    assert set(seen) == {0}


@pytest.mark.extended
def test_a_worker_that_stops_reading_a_large_reply_holds_no_lock(site):
    site.configure(MAX_PAYLOAD_BYTES=15_000_000)
    site.enqueue("acme", "SELECT 1" + " " * 12_000_000, priority=1)
    others = site.enqueue("acme", count=2)
    vanished = site.relay.trap("finish_and_lease", reply='"jobs" : [[', action=Link.silence)
    site.worker("--max-jobs=1")
    assert vanished.wait(SECONDS)
    assert site.queue.depth().leased == 1
    assert [job.id for job in site.queue.lease(2)] == others


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize(("count", "has_ids"), [(1, False), (1, True), (300, False)])
def test_a_free_lock_adds_at_most_four_to_an_enqueue(site, in_transaction, count, has_ids):
    site.configure()
    site.enqueue("acme", count=2)
    taken = []
    with site.relayed() as connection:
        connection.ensure_connection()
        for has_locks in (False, True):
            items = [
                {"lock": n if has_locks else None, "msg_id": f"{has_locks}" if has_ids else None}
                for n in range(count)
            ]
            before = site.relay.round_trips
            with transaction.atomic(site.store.alias) if in_transaction else nullcontext():
                site.queue.put_each("plain", [("acme", item) for item in items])
            taken.append(site.relay.round_trips - before)
    assert site.queue.depth().ready == 2 + 2 * count
    assert taken[1] - taken[0] <= (4 if in_transaction else 2), taken
