"""The series of tasks."""

import pytest

from tests.contract.jobs import put
from tests.contrib.prometheus.conftest import scrape

pytestmark = pytest.mark.stores("sqlite")


def test_only_the_busiest_tasks_have_series(queue, settings):
    for name, count in (("rare", 1), ("_other", 2), ("busy", 3)):
        put(queue.engine, *"a" * count, task_name=name)
    assert all(queue.ack(job, runtime=2.0) for job in queue.lease(6))
    queue.measure()
    assert scrape().by("task", "vtrr_task_completed_total") == {"rare": 1, "__other": 2, "busy": 3}

    settings.VTRR = settings.VTRR | {"METRICS_TASKS": 2}
    assert scrape().by("task", "vtrr_task_run_seconds_sum") == {"__other": 4, "busy": 6}

    settings.VTRR = settings.VTRR | {"METRICS_TASKS": 0}
    assert "vtrr_task_" not in scrape().text
