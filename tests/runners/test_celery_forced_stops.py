"""Forced stops in other Celery setups than those of the table's columns."""

from contextlib import ExitStack
from uuid import uuid4

import pytest
from django.db import connections

from tests.contrib.celery.conftest import _django_db_helper  # noqa: F401 - a fixture
from tests.management.manage import is_running
from tests.runners import runners
from tests.runners.test_runners import hanging_process
from vtrr_django.domain.job import Renewal

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.extended]


@pytest.fixture
def start(tmp_path, django_db_setup, django_db_blocker):
    with django_db_blocker.unblock(), ExitStack() as stack:
        yield lambda **own: type("Celery", (runners.OneCeleryTask,), own)(tmp_path, stack)


def test_the_threads_pool_refuses(start):
    celery = start(pool="threads")
    queue = celery.queues["hung"]
    with celery.running("job", kind="hung", partition_key="a") as job_id:
        queue.stop(job_id, force=True)
        celery.until(lambda: "cannot end" in queue.explain(job_id).reasons[0].hint)
    assert celery.finished(job_id, "hung").status == "completed"


def test_without_remote_control_a_pool_process_kills_itself(start):
    celery = start(plain={"RECLAIM_INTERVAL": 0.25})
    celery.app.conf.worker_enable_remote_control = False
    job_id = celery.enqueue("job", ["hang", "job", "a loop"], partition_key="a")
    pid = hanging_process(celery, "job")
    celery.queue.stop(job_id, force=True)
    assert (celery.finished(job_id).stopped, is_running(pid)) == (True, False)


@pytest.mark.service("rabbitmq")
def test_only_the_jobs_own_process_is_killed(start):
    celery = start(broker="rabbitmq", store="redis", plain={"RECLAIM_INTERVAL": 0.25})
    with celery.running("other", partition_key="b") as other:
        hang = ["hang", "job", "C code that holds the GIL"]
        job_id = celery.enqueue("job", hang, partition_key="a")
        hanging_process(celery, "job")
        [token] = celery.queue.engine.lease_tokens([job_id]).values()
        celery.queue.engine.renew([Renewal(job_id=job_id, token=token)], lease_seconds=4)
        celery.queue.stop(job_id, force=True)  # The lease would expire before the kill.
        job = celery.finished(job_id)
        assert (job.stopped, job.timeouts) == (True, 0)
    assert (celery.finished(other).status, len(celery.attempts("other"))) == ("completed", 1)


@pytest.mark.service("postgres")
@pytest.mark.django_db(transaction=True, databases=["default", "postgres"])
def test_the_jobs_query_is_cancelled(start):
    def is_active():
        with connections["postgres"].cursor() as cursor:
            cursor.execute("SELECT query FROM pg_stat_activity WHERE state = 'active'")
            return (sql,) in cursor.fetchall()

    celery, sql = start(store="postgres"), f"SELECT pg_sleep(60), '{uuid4()}'"
    job_id = celery.enqueue("job", ["hang", "job", sql], kind="hung", partition_key="a")
    celery.until(is_active)
    celery.queues["hung"].stop(job_id, force=True)
    assert (celery.finished(job_id, "hung").stopped, is_active()) == (True, False)
