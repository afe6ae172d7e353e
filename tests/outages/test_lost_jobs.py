"""A Redis without ``RELIABLE_ENQUEUE`` loses its data, or only seems to."""

import pytest
from django.core.management import CommandError
from django.db.models import F

from tests.admin.helpers import QUEUES, get_page, queue_url
from tests.aging import bigint
from tests.contract.jobs import put
from tests.health.conftest import findings
from tests.management.manage import call
from tests.races.waiting import until
from vtrr_django import get_queue
from vtrr_django.models import StoreSighting

pytestmark = pytest.mark.stores("sqlite")

BACKLOG = "The last known backlog without records in the database was {}."


@pytest.fixture
def site(make_site):
    return make_site("vtrr_worker", uploads={"RELIABLE_ENQUEUE": False})


def cron():
    call("vtrr_reclaim", prune=True, verbosity=0)


def count(queue, jobs):
    """Enqueue jobs, and let maintenance see them."""
    ids = put(queue.engine, *["a"] * jobs)
    cron()
    return ids


def finish(queue, jobs):
    """Run jobs, and save their history as a worker does a second later."""
    for job in queue.lease(jobs, "worker"):
        queue.ack(job)
    queue.archive()


def restart(server):
    server.kill()
    server.start()


def flush(server):
    with server.client() as client:
        client.flushall()


def evict(server):
    with server.client() as client:
        client.config_set("maxmemory-policy", "allkeys-random")
        client.config_set("maxmemory", 1)
        until(lambda: not client.info("keyspace"), "the eviction")
        client.config_set("maxmemory", 0)


def errors(caplog):
    return [one.getMessage() for one in caplog.records if one.levelname in ("WARNING", "ERROR")]


def assert_no_warning(queue, caplog):
    assert "lost" not in findings(queue)
    cron()
    assert "lost" not in findings(queue)
    assert errors(caplog) == []


@pytest.mark.parametrize("fault", [restart, flush, evict])
def test_a_loss_is_logged_once_and_reported_for_a_day(site, caplog, fault):
    count(site.queue, 200)
    counted_at = StoreSighting.objects.get().seen_at
    fault(site.redis)
    assert findings(site.queue)["lost"].facts == {"jobs": 200, "counted_at": counted_at}
    count(site.queue, 3)
    cron()
    [logged] = errors(caplog)
    found = findings(site.queue)["lost"]
    assert (found.status, found.sentence) == ("warning", logged)
    for part in (f"after {counted_at:%Y-%m-%d %H:%M:%S}", BACKLOG.format(200), "RELIABLE_ENQUEUE"):
        assert part in logged
    StoreSighting.objects.update(lost_at=F("lost_at") - bigint(24 * 3600 * 1_000_000))
    assert "lost" not in findings(site.queue)


@pytest.mark.stores("sqlite", "postgres", "mariadb")
def test_cron_prints_the_loss(site):
    count(site.queue, 200)
    flush(site.redis)
    line = ("vtrr_reclaim", "--prune", "--skip-checks", "-v0")
    assert BACKLOG.format(200) in site.manage(*line).err
    assert site.manage(*line) == (0, "", "")


def test_the_admin_and_vtrr_job_mention_it(site, admin_client, settings):
    settings.ROOT_URLCONF = "tests.admin.urls"
    job_id, _ = count(site.queue, 2)
    flush(site.redis)
    for url in (QUEUES, queue_url(site.queue)):
        assert BACKLOG.format(2) in get_page(admin_client, url).texts(".vtrr-note")[0]
    with pytest.raises(CommandError, match="It may also have been lost: Redis at"):
        call("vtrr_job", job_id)


@pytest.mark.parametrize("key", ["task", "line"])
def test_an_eviction_of_one_key_is_one_loss(site, caplog, key):
    count(site.queue, 5)
    site.queue.engine.commands.call("DEL", site.queue.engine.commands.keys[key])
    cron()
    cron()
    assert (len(errors(caplog)), findings(site.queue)["lost"].facts["jobs"]) == (1, 5)


def test_a_second_loss_adds_to_the_first(site):
    for jobs in (200, 3):
        count(site.queue, jobs)
        flush(site.redis)
        cron()
    assert findings(site.queue)["lost"].facts["jobs"] == 203


@pytest.mark.stores("sqlite", "postgres", "mariadb")
def test_an_upload_is_counted_once_its_first_job_ends(site):
    cron()
    put(site.queue.engine, *["a"] * 200)
    finish(site.queue, 1)
    flush(site.redis)
    assert findings(site.queue)["lost"].facts["jobs"] == 199


def test_a_batch_that_arrives_first_does_not_hide_the_loss(site):
    count(site.queue, 200)
    flush(site.redis)
    site.shell(
        "with get_queue('uploads').batch(partition_key='a'):"
        " TASKS['uploads'].enqueue('pass', 1, partition_key='a')"
    )
    assert findings(site.queue)["lost"].facts["jobs"] == 200


def test_the_count_of_an_earlier_release_is_used(site):
    count(site.queue, 200)
    StoreSighting.objects.update(jobs=None, counted_at=None)
    flush(site.redis)
    assert findings(site.queue)["lost"].facts["jobs"] == 200


@pytest.mark.parametrize("empty", [lambda queue: queue.purge(), lambda queue: finish(queue, 20)])
def test_a_queue_that_was_purged_or_drained_has_lost_nothing(site, caplog, empty):
    count(site.queue, 20)
    empty(site.queue)
    assert "lost" not in findings(site.queue)
    restart(site.redis)
    assert_no_warning(site.queue, caplog)


@pytest.mark.parametrize("moves", [False, True])
def test_a_failover_or_a_move_to_a_copy_loses_nothing(site, own_redis, settings, caplog, moves):
    count(site.queue, 20)
    replica = own_redis({"repl-diskless-sync-delay": 0})

    def promote(server, master):
        with server.client() as client, master.client() as source:
            source.config_set("repl-diskless-sync-delay", 0)
            client.replicaof("127.0.0.1", master.port)
            until(lambda: client.info()["master_link_status"] == "up", "the replication")
            client.replicaof("NO", "ONE")

    promote(replica, site.redis)
    restart(site.redis)
    if moves:
        settings.VTRR = {"QUEUES": {"uploads": {"ENGINE": "redis", "URL": replica.url(3)}}}
    else:  # The address leads to a new server that has the data.
        promote(site.redis, replica)
    assert_no_warning(get_queue("uploads"), caplog)
    assert get_queue("uploads").depth().ready == 20


def test_a_move_to_an_empty_server_is_reported_as_before(site, own_redis, settings, caplog):
    count(site.queue, 20)
    settings.VTRR = {"QUEUES": {"uploads": {"ENGINE": "redis", "URL": own_redis().url()}}}
    assert_no_warning(get_queue("uploads"), caplog)
    assert findings(get_queue("uploads"))["orphans"].facts["jobs"] == 20
