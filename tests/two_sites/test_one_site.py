"""One site keeps its Redis queue through the changes that make it look like another."""

import os
import re
import secrets
from dataclasses import replace

import pytest
from django.db import connections

from tests import services
from tests.relay import Relay
from tests.two_sites.test_refusals import ANSWER, ASK, OWNER, REFUSAL, UNDECIDED, WITHOUT_RECORDS
from vtrr_django.engines.redis.ownership import ANSWER_SECONDS

SHORT_WAITS = """
from vtrr_django.engines.redis import ownership
ownership.ANSWER_SECONDS, ownership.site.REUSE_SECONDS = 5, 0.5
"""


@pytest.fixture(params=["postgres", "mariadb"])
def on_server(request, production, django_db_blocker):
    """A function that drops and creates a database on a server, and returns a site for it."""
    services.need(request.param)
    given, base = services.SERVICES[request.param].settings(), f"test_vtrr_{secrets.token_hex(4)}"
    names = set()

    def execute(sql):
        with django_db_blocker.unblock(), connections[request.param]._nodb_cursor() as cursor:
            cursor.execute(sql)

    def create(suffix=""):
        names.add(name := base + suffix)
        execute(f"DROP DATABASE IF EXISTS {name}")
        execute(f"CREATE DATABASE {name}")
        site = replace(production, database=given | {"NAME": name})
        site.manage("migrate")
        return site

    yield create
    for name in names:
        execute(f"DROP DATABASE {name}")


def test_a_database_on_a_server(on_server):
    site = on_server()
    site.enqueue("a")
    with Relay(site.database["HOST"], site.database["PORT"]) as relay:
        moved = replace(site, database=site.database | {"HOST": "127.0.0.1", "PORT": relay.port})
        assert replace(moved, prefix="next release").work() == "a"
    site.enqueue("b")
    assert REFUSAL in on_server("_other").shell("queue.lease()", status=1)
    recreated = on_server()
    recreated.enqueue("c")
    assert recreated.work() == "bc"


def test_a_recreated_sqlite_database(production):
    production.enqueue("a")
    production.manage("vtrr_reclaim")
    os.unlink(production.database["NAME"])
    production.manage("migrate")
    production.enqueue("b")
    assert production.work() == "ab"


def test_a_flushed_database_still_keeps_other_sites_out(production, staging):
    production.enqueue("a")
    production.manage("flush", "--no-input")
    production.enqueue("b")
    assert REFUSAL in staging.shell("queue.lease()", status=1)
    assert production.work() == "ab"


def test_a_backup_that_is_restored_at_another_address(production, tmp_path, redis):
    production.enqueue("a")
    restored = production.copy_to(tmp_path / "restored")
    production.enqueue("b")
    production.manage("vtrr_reclaim")
    with restored.start("-m", "django", "vtrr_worker", "--burst") as worker:
        worker.wait_for(UNDECIDED)
        assert UNDECIDED in restored.enqueue("c")
        [arrival] = [name for name in redis.hkeys(OWNER) if name.startswith(b"?")]
        for name in (arrival, "read"):
            redis.hincrby(OWNER, name, -ANSWER_SECONDS * 1_000_000)
        ended = worker.end()
    assert (ended.status, re.findall(r"parsed (\w)", ended.out)) == (0, ["a", "b", "c"])


def test_a_failover_while_the_old_processes_still_run(production, tmp_path, redis):
    with production.start_code(ANSWER) as old:
        old.wait_for("ready")
        promoted = production.copy_to(tmp_path / "promoted")
        os.rename(path := production.database["NAME"], f"{path}.gone")
        os.mkdir(path)
        with promoted.start_code(SHORT_WAITS + ASK) as new:
            assert new.end().status == 0
        old.wait_for("refused")
    promoted.enqueue("a")
    assert promoted.work() == "a"


def test_a_second_server_of_the_same_database(production, tmp_path, redis):
    link = tmp_path / "link"
    link.symlink_to(production.database["NAME"])
    with production.start_code(ANSWER) as first:
        first.wait_for("ready")
        other_host = "import socket; socket.gethostname = lambda: 'other'\n"
        production.on_sqlite(link).shell(other_host + ASK)
        production.enqueue("a")
    assert sum(name.startswith(b"@") for name in redis.hkeys(OWNER)) == 2


def test_a_prefix_that_changes_with_each_release(production, redis):
    production.enqueue("a")
    redis.hset("vtrr:default:owner", "instance", "before the database's restart")
    replace(production, prefix="next release").enqueue("b")
    assert production.work() == "ab"


def test_a_process_that_starts_while_the_database_is_down(production):
    production.enqueue("a")
    production.manage("vtrr_reclaim")
    path = production.database["NAME"]
    os.rename(path, f"{path}.away")
    os.mkdir(path)
    assert "only in Redis" in production.enqueue("b")
    os.rmdir(path)
    os.rename(f"{path}.away", path)
    assert production.work() == "ab"


def test_the_first_enqueue_is_in_an_event_loop_or_a_transaction(production, staging, redis):
    site = replace(production, queue=WITHOUT_RECORDS)
    enqueue = "parse.enqueue('a', partition_key='acme', on_commit=False)"
    for code in [
        f"import asyncio\nasync def view(): {enqueue}\nasyncio.run(view())",
        f"from django.db import transaction\nwith transaction.atomic(): {enqueue}",
    ]:
        redis.flushdb()
        site.shell(code)
        assert REFUSAL in staging.shell("queue.lease()", status=1)


@pytest.mark.parametrize(
    "limit", [("maxmemory", 1), ("min-replicas-to-write", 1)], ids=["full", "no replicas"]
)
def test_a_redis_that_refuses_writes_can_be_read(production, redis, limit):
    production.enqueue("a")
    redis.config_set(*limit)
    try:
        assert "ready=1" in production.shell("print(queue.engine.depth())")
    finally:
        redis.config_set(limit[0], 0)
