"""Processes whose settings name different stores for one queue."""

from contextlib import nullcontext
from datetime import timedelta
from io import StringIO

import pytest
from django.core import checks
from django.core.management import CommandError, call_command
from django.utils import timezone

from tests.combinations import combinations
from tests.contract.stores import SQL_STORES
from tests.moving.shop import Shop
from vtrr_django import Snooze
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.health import check_health
from vtrr_django.models import (
    Batch,
    BatchMember,
    Job,
    JobProgress,
    JobStep,
    LockRequest,
    Partition,
    StoreSighting,
)
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.stores("sqlite", slow=["postgres", "mariadb"]), pytest.mark.extended]

MOVES = [("database", "redis"), ("redis", "database"), ("redis", "other redis")]

every_move = pytest.mark.parametrize(("old", "new"), MOVES)
every_move_and_database = combinations(
    *(("sqlite", move) for move in MOVES),
    ("postgres", ("database", "redis")),
    ("mariadb", ("redis", "database")),
    store=SQL_STORES,
    move=MOVES,
)
every_target_and_database = combinations(
    ("sqlite", "other redis"),
    ("postgres", "database"),
    ("mariadb", "other redis"),
    store=SQL_STORES,
    new=["database", "other redis"],
)


class Site(Shop):
    def __init__(self, queue, settings, server):
        super().__init__(queue)
        self.queue, self._settings, self._alias = queue, settings, queue.config.database
        self.options = {}
        self._urls = {
            "redis": server.url(1),
            "same redis": server.url(1).replace("127.0.0.1", "localhost"),
            "other redis": server.url(2),
        }

    def use(self, name, **options):
        config = {} if name == "database" else {"ENGINE": "redis", "URL": self._urls[name]}
        config |= {"DATABASE": self._alias, **self.options, **options}
        self._settings.VTRR = {"QUEUES": {self.queue.name: config}}

    def rows(self, model):
        return model.objects.using(self._alias)

    def work(self, name, *, due=()):
        """Maintain the queue and run its jobs in one store. Return their effects."""
        self.use(name)
        self.queue.engine.reschedule(due, 0)
        self.effects.clear()
        command("vtrr_reclaim", "--prune")
        run_jobs(self.queue)
        command("vtrr_reclaim", "--prune")
        return self.effects[:]

    def begin(self, name):
        """Leave a batch of a job that has paid and holds a lock, and one that waits for it."""
        self.use(name)
        with self.queue.batch(then=self.summary, partition_key="a") as self.batch:
            self.job_id = self.order.using(lock="x", ordered=True).enqueue("first")
            self.note.using(lock="x").enqueue("second")
        assert self.work(name) == ["pay first"]
        self.interruption = None

    def warning(self):
        """Return the text that health, the check and vtrr_stats must all have."""
        [health] = check_health().queues
        found = [one.sentence for one in health.findings if one.id == "orphans"]
        messages = checks.run_checks(tags=[checks.Tags.database], databases=[self._alias])
        assert [one.msg for one in messages if one.id == "vtrr.W018"] == found
        assert all(text in command("vtrr_stats") and health.status != "ok" for text in found)
        return "".join(found)


def command(*arguments):
    call_command(*arguments, stdout=(output := StringIO()))
    return output.getvalue()


@pytest.fixture
def site(make_queue, settings, disposable_redis):
    return Site(make_queue(), settings, disposable_redis)


@every_move_and_database
@pytest.mark.parametrize("is_from_an_old_release", [False, True])
def test_maintenance_leaves_the_jobs_of_another_store_alone(site, move, is_from_an_old_release):
    old, new = move
    site.begin(old)
    site.rows(JobProgress).update(updated_at=0)
    for model in (BatchMember, JobProgress, JobStep, LockRequest) if is_from_an_old_release else ():
        site.rows(model).update(store=None)
    site.use(new)
    site.queue.purge()
    assert site.queue.requeue(site.job_id, restart=True) == []
    site.note.using(lock="x", partition_key="a").enqueue("third")

    assert (site.work(new), site.rows(JobProgress).count()) == ([], 1)
    assert site.work(old, due=[site.job_id]) == ["ship first", "second", "summary 2 0 0"]
    assert site.work(new) == ["third"]
    assert not site.rows(LockRequest).exists()


@every_move_and_database
def test_a_requeue_takes_a_jobs_steps_and_batch_to_the_new_store(site, move):
    old, new = move
    site.use(old)
    site.interruption = OSError
    with site.queue.batch(then=site.summary, partition_key="a"):
        site.order.enqueue("failed")
        delayed = site.note.enqueue("delayed", delay=600)
    assert site.work(old) == ["pay failed"]
    site.interruption = None
    site.use(new)
    site.queue.requeue()
    assert site.work(old, due=[delayed]) == ["delayed"]
    assert site.work(new) == ["ship failed", "summary 2 0 0"]


@every_move
def test_a_batch_is_kept_for_a_callback_in_another_store(site, old, new):
    site.begin(old)
    site.use(new)
    site.queue.cancel_batch(site.batch.id)
    site.use(old)
    assert site.queue.finish_batches() == 1
    site.rows(Batch).update(finished_at=0)
    assert (site.work(new), site.rows(Batch).count()) == ([], 1)
    assert (site.work(old), site.rows(Batch).count()) == (["summary 0 0 2"], 0)


def test_jobs_with_one_id_in_two_stores_keep_their_own_locks(site):
    site.begin("database")
    site.use("redis")
    site.note.using(lock="y", partition_key="a", id=site.job_id).enqueue("same id")
    assert (site.work("redis"), site.work("database")) == (["same id"], [])


@pytest.mark.parametrize("address", ["redis", "same redis"])
def test_a_flushed_redis_is_cleaned_up_under_any_of_its_addresses(site, disposable_redis, address):
    site.options = {"RELIABLE_ENQUEUE": False}
    site.begin("redis")
    assert (site.work(address), site.warning()) == ([], "")
    disposable_redis.client().flushall()
    site.note.using(lock="x", partition_key="a").enqueue("third")
    assert (site.work(address), site.warning()) == (["summary 0 0 2", "third"], "")
    assert (site.rows(LockRequest).count(), site.rows(JobStep).count()) == (0, 0)


def test_a_redis_that_no_worker_has_used_is_named_without_its_password(site, disposable_redis):
    disposable_redis.client().execute_command("ACL SETUSER mover on >secret ~* &* +@all")
    site._urls["redis"] = disposable_redis.url(1, user="mover", password="secret")
    site.use("redis")
    site.note.using(lock="x", partition_key="a").enqueue("waiting")
    site.use("database")
    assert f"orphaned jobs in Redis at 127.0.0.1:{disposable_redis.port}/1." in site.warning()


@every_move_and_database
def test_what_is_left_behind_is_named_until_it_is_copied_or_purged(site, move):
    old, new = move
    site.begin(old)
    site.queue.set_partition("big", share=2.5, limit=3, rate="5/s")
    site.queue.pause("100%")
    site.queue.pause()
    assert (site.work(old), site.warning()) == ([], "")

    site.use(new)
    assert "2 scheduled" in site.warning()
    assert (
        "the queue is paused, tenant '100%' (paused), tenant 'big' (limit=3, rate=5/s, share=2.5)."
    ) in site.warning()
    site.queue.set_partition("big", share=4, rate="5/s")
    site.queue.pause("100%")
    assert ": the queue is paused, tenant 'big' (limit=3)." in site.warning()

    site.note.using(lock="x", partition_key="a").enqueue("third")
    site.rows(StoreSighting).update(seen_at=0)
    site.rows(Job).update(created_at=0)
    command("vtrr_purge", "--orphaned", "--no-input")
    assert (site.work(new), site.warning()) == (["summary 0 0 2", "third"], "")
    assert not site.rows(JobStep).exists()


@every_move
@pytest.mark.parametrize("is_running", [False, True])
def test_a_store_that_is_in_use_is_not_purged(site, old, new, is_running):
    assert site.work(old) == []  # Its last count is 0.
    with site.queue.batch(partition_key="a") as batch:
        site.note.enqueue("new")
    if is_running:
        site.queue.lease()
        site.rows(Job).update(created_at=0)
    site.use(new)
    with pytest.raises(CommandError, match="workers"):
        command("vtrr_purge", "--orphaned", "--no-input")
    assert site.queue.find_batch(batch.id).pending == 1


@every_move
def test_erasing_a_tenant_is_not_done_while_another_store_has_its_jobs(site, old, new):
    site.begin(old)
    site.queue.set_partition("idle", share=2)
    site.use(new)
    assert site.queue.erase("idle").done
    assert not site.rows(Partition).filter(partition_key="idle").exists()
    with pytest.raises(ConfigurationError, match="has jobs in another"):
        site.queue.erase("a")
    assert site.work(old, due=[site.job_id]) == ["ship first", "second"]
    for name in (old, new):
        site.use(name)
        assert site.queue.erase("a").done
    assert not site.rows(JobStep).exists()


def test_each_hint_names_the_cure_for_a_holder_in_another_store(site, caplog):
    site.begin("redis")
    site.use("other redis", HEALTH_MAX_WAIT=60)
    waiting = site.note.using(lock="x", partition_key="a").enqueue("third")
    site.rows(LockRequest).update(changed_at=0)
    cure = f"vtrr_purge --queue={site.queue.name} --orphaned"

    site.queue.worker(burst=True).run()
    site.queue.source.repair_locks()
    assert caplog.text.count(cure) == 1
    assert cure in command("vtrr_job", waiting)
    with pytest.raises(CommandError, match=cure):
        command("vtrr_job", site.job_id)
    [health] = check_health().queues
    assert [cure in one.sentence for one in health.findings if one.id == "locks"] == [True]


def test_a_holder_in_the_own_store_causes_no_such_hint(site, caplog):
    site.begin("redis")
    site.use("same redis")
    waiting = site.note.using(lock="x", partition_key="a").enqueue("third")
    assert site.work("same redis") == []
    assert "--orphaned" not in caplog.text + command("vtrr_job", waiting)


@every_target_and_database
def test_a_store_without_workers_for_a_day_loses_its_locks_and_keeps_the_rest(site, new):
    site.begin("redis")
    site.use(new)
    site.note.using(lock="x", partition_key="a").enqueue("third")
    old = site.rows(StoreSighting).filter(store__endswith="/1")
    old.update(seen_at=timezone.now() - timedelta(hours=23))
    assert site.work(new) == []
    old.update(seen_at=timezone.now() - timedelta(hours=25))
    assert site.work(new) == ["third"]

    site.note.using(lock="x", partition_key="a").enqueue("fourth")
    assert site.work("redis", due=[site.job_id]) == []  # The old holder must wait for its turn.
    assert site.work(new) == ["fourth"]
    assert sorted(site.work("redis")) == ["second", "ship first", "summary 2 0 0"]


@every_target_and_database
@pytest.mark.parametrize("has_later_job", [False, True])
def test_a_store_without_unfinished_jobs_is_ignored(site, new, has_later_job):
    site.begin("redis")
    site.work("redis", due=[site.job_id])
    assert site.rows(JobProgress).exists()
    if has_later_job:  # It begins after the store's last count.
        site.interruption = lambda: Snooze(600)
        site.order.enqueue("later", partition_key="a")
        run_jobs(site.queue)
    site.use(new)
    assert bool(site.warning()) == has_later_job
    with pytest.raises(ConfigurationError) if has_later_job else nullcontext():
        assert site.queue.erase("a").done
    assert site.rows(JobStep).exists() == has_later_job
