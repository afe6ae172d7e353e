"""After an outage, an operator runs or purges the retries that are waiting in Celery's broker."""

import pytest

from tests.admin import helpers as admin
from tests.admin.test_retries import find_all
from tests.api.signing import staff_user
from tests.contract.jobs import put
from tests.races.waiting import until
from vtrr_django.queues import purging

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]


def test_all_retry_messages_of_a_burst_can_run_now(open_site, settings):
    settings.ROOT_URLCONF = "tests.admin.urls"
    with open_site("redis", "redis", {"plain": {}}) as site:
        queue = site.queue("plain")
        site.tasks["plain"].queue("a", [{"args": ["down", ["retry by message", 2000]]}] * 240)
        worker = site.worker("--concurrency", "1")
        site.heard("start", "down", count=240)
        until(lambda: queue.figures.totals().counts["retried"] == 240, "the statistics to be saved")
        assert (queue.depth().leased, worker.running) == (240, True)

        client = admin.log_in(staff_user(is_superuser=True))
        confirmation = find_all(client, queue)
        assert confirmation.texts("#content button") == ["Run 240 retries now"]
        admin.confirm_run(client, confirmation)
        site.heard("start", "down", 1, count=240)


@pytest.mark.parametrize("store", ["redis", "postgres"])
def test_purging_a_task_deletes_its_retry_messages_but_no_running_job(open_site, store):
    with open_site(store, "redis", {"plain": {}}) as site:
        queue, task = site.queue("plain"), site.tasks["plain"]
        ids = task.queue("a", [{"args": ["down", ["retry by message", 2000]]}] * 3)
        site.worker("--concurrency", "1")
        until(lambda: queue.figures.totals().counts["retried"] == 3, "the statistics to be saved")
        [running] = put(queue.engine, "a", task_name=task.name)
        queue.lease(1)

        assert purging.count(queue, task.name, None) == 3
        assert sum(purging.purge(queue, task.name, None, lambda job_id, at: False)) == 0
        assert (queue.purge_task(task, "b"), queue.purge_task(task)) == (0, 3)
        assert set(queue.engine.live_ids([*ids, running])) == {running}
