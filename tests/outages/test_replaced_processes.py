"""A worker whose processes each run one job, without beat or cron."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.admin.helpers import add
from vtrr_django.health.probe import Probe, ProbeSession, overviews
from vtrr_django.models import CompletedJob

pytestmark = [pytest.mark.oldest_celery, pytest.mark.stores("sqlite")]


def test_a_busy_celery_worker_saves_and_prunes_its_history(make_site):
    site = make_site("celery", uploads={"COMPLETED_RETENTION": 1})
    add(CompletedJob, "default", "uploads", 5, completed_at=timezone.now() - timedelta(days=1))
    old = CompletedJob.objects.filter(completed_at__lt=timezone.now() - timedelta(hours=1))
    site.enqueue("pass", range(1000))
    site.worker("--max-tasks-per-child=1", processes=2)
    site.until(lambda: CompletedJob.objects.filter(task_name="uploads").exists())
    site.until(lambda: not old.exists())
    assert len(site.starts()) < 10


@pytest.mark.parametrize(
    ("runner", "option"),
    [("celery", "--max-tasks-per-child=1"), ("vtrr_worker", "--max-memory=1M")],
)
def test_only_the_last_process_of_each_slot_is_alive(make_site, runner, option):
    site = make_site(runner)
    site.enqueue("pass", range(1000))
    site.worker(option, processes=2)
    site.until(lambda: len(site.queue.figures.workers()) > 5)
    probes = Probe(site.queue, ProbeSession()), *overviews([site.queue])
    assert [probe.worker_count for probe in probes] == [2, 2]
