"""A queue whose only work is a schedule, and whose worker has died."""

from datetime import timedelta

import pytest
from django.test import RequestFactory

from tests import services
from tests.admin.helpers import QUEUES, add_worker, get_page, queue_url
from tests.health.conftest import findings
from tests.management.manage import call
from tests.races.roles import Note
from vtrr_django.health import health

pytestmark = pytest.mark.stores("sqlite", "redis")


def schedule_since(queue, **elapsed):
    """Declare an hourly schedule that a worker last handled this long ago."""
    schedule = queue.schedule("hourly", Note(), every=3600)
    queue.scheduler.tick()
    past = schedule.now() - timedelta(**elapsed)
    schedule.rows.update(handled_until=past, active_since=past)
    return schedule


def shown(queue):
    """Return the health view's status code, and whether the state is no_workers."""
    state = call("vtrr_stats", queue=queue.name).splitlines()[1]
    return health(RequestFactory().get("/")).status_code, state.endswith("no workers")


def test_an_overdue_schedule_needs_a_worker(queue, admin_client, settings):
    settings.ROOT_URLCONF = "tests.admin.urls"
    schedule = schedule_since(queue, days=1)
    assert shown(queue) == (503, True)
    assert "vtrr_worker" in findings(queue)["schedules"].sentence
    for url in (QUEUES, queue_url(queue)):
        notes = get_page(admin_client, url).texts(".vtrr-note")
        assert "1 overdue schedule needs a worker." in " ".join(notes)
    schedule.rows.update(error_class="ValueError")  # Its last run had failed too.
    assert shown(queue) == (503, True)


def test_the_guides_alert_fires(queue):
    services.need_package("prometheus_client")
    from tests.contrib.prometheus.conftest import scrape

    schedule_since(queue, days=1)
    assert scrape().value("vtrr_queue_state", queue=queue.name, state="no_workers") == 1


@pytest.mark.parametrize(
    "excuse",
    [
        lambda queue, schedule: schedule.pause(),
        lambda queue, schedule: (schedule.pause(), schedule.rows.update(run_until=schedule.now())),
        lambda queue, schedule: queue.pause(),
        lambda queue, schedule: add_worker(queue, "busy"),
        lambda queue, schedule: schedule.rows.update(handled_until=schedule.now()),
        lambda queue, schedule: schedule.rows.delete(),
        lambda queue, schedule: schedule.rows.update(error_class="Error", retry_at=schedule.now()),
    ],
    ids=[
        "paused",
        "paused during a run",
        "queue paused",
        "worker",
        "not due",
        "new",
        "cron retries",
    ],
)
def test_a_schedule_that_needs_no_worker_now(queue, excuse):
    excuse(queue, schedule_since(queue, days=1))
    assert shown(queue) == (200, False)


def test_health_max_wait_allows_for_workers_that_cron_starts(make_queue):
    queue = make_queue(HEALTH_MAX_WAIT=2 * 86400)
    schedule_since(queue, days=1)
    assert shown(queue) == (200, False)
