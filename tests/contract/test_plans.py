"""Listings and overviews use indexes. ``test_statistics`` covers the frequent statements."""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any

import pytest
from django.db import connections

from tests.contract.jobs import ack_all, job, put, take
from tests.contract.rows_read import notices
from tests.contract.stores import SQL_STORES, OrmStore
from vtrr_django.db.store import Store as Database
from vtrr_django.domain.job.states import State
from vtrr_django.engines.shared.orphans import find_orphans
from vtrr_django.models.tables import COMPLETED, JOB, PARTITION, QUEUE

EXPLAIN = {
    "sqlite": "EXPLAIN QUERY PLAN ",
    "postgresql": "EXPLAIN (FORMAT JSON) ",
    "mysql": "EXPLAIN FORMAT=TRADITIONAL ",
}
SORTS = ("USE TEMP B-TREE", '"Sort"', "filesort")


@contextlib.contextmanager
def plans_of(store: OrmStore) -> Iterator[list[tuple[str, str]]]:
    """Collect (statement, plan) of every query."""
    found: list[tuple[str, str]] = []
    connection = connections[store.alias]

    def explain(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        query = re.sub("SET LOCAL .*?; ", "", sql)
        if query.lstrip(" \n(").startswith(("SELECT", "WITH")):
            # The driver's own cursor: one of Django's would come back to this wrapper.
            cursor = connection.connection.cursor()
            bound = query.replace("%s", "?") if connection.vendor == "sqlite" else query
            cursor.execute(EXPLAIN[connection.vendor] + bound, params)
            found.append((sql, json.dumps(cursor.fetchall(), default=str)))
            cursor.close()
        return execute(sql, params, many, context)

    with connection.execute_wrapper(explain):
        yield found


def reads_a_whole_table(vendor: str, plan: str, tables: Sequence[str] = (JOB, PARTITION)) -> bool:
    """Return whether the plan goes through all jobs or partitions of every queue."""
    if vendor == "sqlite":
        lines = [row[3] for row in json.loads(plan)]
        return any(
            line.startswith(f"SCAN {table}") and "INDEX" not in line
            for line in lines
            for table in tables
        )
    if vendor == "mysql":
        return any(row[2] in tables and row[3] == "ALL" for row in json.loads(plan))
    nodes = [json.loads(plan)[0][0][0]["Plan"]]
    while nodes:
        node = nodes.pop()
        if node["Node Type"] == "Seq Scan" and node["Relation Name"] in tables:
            return True
        nodes += node.get("Plans", [])
    return False


pytestmark = pytest.mark.stores(*SQL_STORES)


@pytest.fixture
def filled(store):
    """A queue of 6,000 jobs of 300 tenants, some scheduled, some leased."""
    engine = store.engine()
    engine.enqueue(
        [job(f"tenant-{i % 300}", delay=3600.0 if i % 7 == 0 else None) for i in range(6000)], {}
    )
    take(engine, 40)
    connection = connections[store.alias]
    with connection.cursor() as cursor:
        mysql = connection.vendor == "mysql"
        cursor.execute(f"ANALYZE TABLE {JOB}, {PARTITION}" if mysql else "ANALYZE")
        if mysql:
            cursor.fetchall()
    return engine


@pytest.mark.extended
def test_queries_use_indexes(store, filled):
    """The checks share one test because filling the table takes most of the time."""
    for key in (None, "tenant-1", "nobody"):
        check_job_listing(store, filled, State.READY, "vtrr_job_line", key)
        check_job_listing(store, filled, State.SCHEDULED, "vtrr_job_due", key)
        check_job_listing(store, filled, State.LEASED, "vtrr_job_lease", key)
    check_depth(store, filled)
    check_queue_overview(store, filled)


def check_job_listing(store, filled, state, index, key):
    if key is not None:
        index = "vtrr_job_l" if state is State.LEASED else "vtrr_job_line"  # either does
    with plans_of(store) as plans:
        page = filled.jobs(state, partition_key=key, limit=2)
        if page.next is not None:
            assert filled.jobs(state, partition_key=key, limit=30, after=page.next).jobs
    vendor = connections[store.alias].vendor
    bad = [f"{sql}\n{plan}" for sql, plan in plans if reads_a_whole_table(vendor, plan)]
    assert not bad, "\n\n".join(bad)
    ordered = [(sql, plan) for sql, plan in plans if "ORDER BY" in sql]
    assert ordered or key == "nobody"
    for sql, plan in ordered:
        if "scheduled_at = %s AND seq" in sql:
            # Either index finds the one job of that microsecond. PostgreSQL takes the shallower.
            assert re.search("vtrr_job_(line|due)", plan), f"{sql}\n{plan}"
            continue
        assert index in plan, f"{sql}\n{plan}"
        if state is not State.LEASED:  # Few jobs are leased, so sorting them is cheap.
            assert not [sort for sort in SORTS if sort in plan], f"{sql}\n{plan}"


def check_depth(store, filled):
    """Counting one queue's jobs per tenant follows the index, instead of sorting all of them."""
    with plans_of(store) as plans:
        filled.depth()
    [(_, plan)] = plans
    if connections[store.alias].vendor == "mysql":
        [notes] = [row[-1] for row in json.loads(plan) if row[2] == JOB]
        assert "filesort" not in notes, plan


def check_queue_overview(store, filled):
    for partition in ("tenant-1", "tenant-2"):
        filled.pause(partition)
    filled.set_partition("tenant-3", limit=1)
    depth = filled.depth()
    with plans_of(store) as plans:
        assert not filled.due(depth).held
        [left] = find_orphans(Database(store.alias), ["another"])
    assert (left.queue, left.ready, left.leased) == (filled.name, depth.ready, depth.leased)
    vendor = connections[store.alias].vendor
    *looks, (_, walk) = plans
    assert len(looks) == 2
    for sql, plan in looks:  # all partitions are this queue's, and all are looked at
        assert not reads_a_whole_table(vendor, plan, [JOB]), f"{sql}\n{plan}"
    if vendor == "postgresql":  # most of the table is counted here, and read for that
        [names] = [
            one for one in json.loads(walk)[0][0][0]["Plan"]["Plans"] if "CTE Name" not in one
        ]
        assert "Seq Scan" not in json.dumps(names), walk
    else:
        assert not reads_a_whole_table(vendor, walk, [JOB]), walk
    if vendor == "mysql":
        assert "Using index for group-by" in walk


RECORD_WRITES = """
    CREATE FUNCTION pg_temp.record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        RAISE NOTICE '% %', TG_TABLE_NAME, current_setting('synchronous_commit');
        RETURN NULL;
    END $$;
    SET synchronous_commit TO on
"""


@pytest.mark.stores("postgres")
@pytest.mark.parametrize("path", ["procedures", "portable"])
def test_only_what_can_be_found_out_again_is_committed_without_the_disk(store, request, path):
    if path == "portable":
        request.getfixturevalue("portable")
    engine, connection = store.engine(), connections[store.alias]
    seen = set()
    with closing(connection), connection.cursor() as cursor:
        cursor.execute(RECORD_WRITES)
        for table in (JOB, PARTITION, QUEUE, COMPLETED):
            cursor.execute(
                f"CREATE TRIGGER record AFTER INSERT OR UPDATE OR DELETE ON {table} "
                "FOR EACH ROW EXECUTE FUNCTION pg_temp.record()"
            )
        try:
            with notices(connection.connection, seen.add):
                put(engine, "a", "b", "a")
                ack_all(engine, take(engine, 2))
                put(engine, "c", msg_id="m")
        finally:
            cursor.execute("DROP FUNCTION pg_temp.record CASCADE")
    assert {f"{JOB} on", f"{COMPLETED} on"} <= seen
    assert {one for one in seen if one.endswith("off")} == {f"{PARTITION} off", f"{QUEUE} off"}
