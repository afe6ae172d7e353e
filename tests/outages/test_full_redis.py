"""One tenant's jobs have filled Redis."""

import shlex

import pytest

pytestmark = [pytest.mark.oldest_celery, pytest.mark.stores("sqlite")]

FILL = """
from vtrr_django.exceptions import StoreUnavailable

try:
    for label in range(1000):
        TASKS["uploads"].enqueue("pass", f"{label:<10000}", partition_key="a")
except StoreUnavailable as error:
    print(error)
"""


def fill(site):
    """Return the error of the enqueue that finds Redis full, and the health check's output."""
    with site.redis.client() as client:
        client.config_set("maxmemory", client.info("memory")["used_memory"] + 3_000_000)
        error = site.shell(FILL)
    return error, site.manage("vtrr_health").out


def test_the_way_out_of_a_redis_that_is_also_the_broker(make_site):
    site = make_site("celery")
    site.settings["CELERY_BROKER_URL"] = f"redis://localhost:{site.redis.port}/0"
    error, health = fill(site)
    for text in (error, health):
        assert "Celery's broker is on the same server, so" in text
        assert "will still run" not in text
    backlog = site.queue.depth().ready
    command = health.partition('"manage.py ')[2].partition('"')[0]
    site.start("-m", "django", *shlex.split(command))
    site.until(lambda: len(site.journal.said("end")) == backlog > 100)


@pytest.mark.parametrize(
    ("broker", "advice"),
    [
        ("redis://localhost:{port}/0", "Waiting jobs will still run."),
        ("memory://", "Waiting jobs will still run."),
        ("redis+socket://{socket}", "If Celery's broker is on the same server,"),
    ],
)
def test_a_broker_that_is_or_may_be_elsewhere(make_site, own_redis, broker, advice):
    site, other = make_site("celery"), own_redis()
    site.settings["CELERY_BROKER_URL"] = broker.format(port=other.port, socket=other.socket)
    error, health = fill(site)
    assert advice in error
    assert ("broker" in health) == ("broker" in advice)


def test_celerys_own_tasks_have_another_way_out(make_site):
    site = make_site("celery", fair={})
    with site.redis.client() as client:
        client.config_set("maxmemory", 1)
    error = site.start_code("TASKS['fair'].delay('pass', 1)").end().err
    assert "same server, so Celery workers cannot start" in error
    assert "vtrr_purge --queue fair --tenant" in site.manage("vtrr_health").out
