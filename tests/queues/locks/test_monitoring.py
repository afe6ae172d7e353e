"""What health, estimates, explanations, metrics and the admin say about locks."""

from datetime import UTC, datetime

import pytest

from tests.admin.conftest import _urls, root, staff  # noqa: F401 - fixtures
from tests.contract.jobs import outcome
from tests.queues.locks.helpers import put, take
from vtrr_django.contrib.prometheus import VTRRCollector
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.health import check_health
from vtrr_django.models import PartitionSample
from vtrr_django.queues.stats.writer import TENANT_STEP, floor


def stalls(queue):
    [health] = check_health([queue]).queues
    return [one for one in health.findings if one.id == "locks"]


@pytest.mark.parametrize("config", [{"HEALTH_MAX_WAIT": 100}])
def test_health_reports_a_lock_only_while_it_keeps_jobs_waiting(queue, clock):
    [holder] = put(queue, "A", ordered=True)
    queue.retry(*take(queue, "A"), 5000)
    clock.advance(200)
    put(queue, "BC")
    assert stalls(queue) == []
    clock.advance(200)
    [stall] = stalls(queue)
    assert (stall.status, holder in stall.sentence) == ("critical", True)
    queue.pause("a")
    assert stalls(queue) == []
    queue.resume("a")
    queue.cancel(holder)
    assert stalls(queue) == []  # C is old, but the lock has just moved on.
    queue.throttle(3600)
    clock.advance(200)
    assert stalls(queue) == []


@pytest.mark.stores("sqlite", "redis")
def test_a_jobs_page_shows_its_lock_and_the_holder(queues, root, staff, settings):  # noqa: F811
    queue, other = queues
    [holder], [held] = (put(one, ["secret"], lock="<b>/secret") for one in (other, queue))
    links = root.get(f"/admin/vtrr_django/queuestate/{queue.name}/jobs/scheduled/")
    assert "Waiting for a lock" in links.text
    url = links.context["jobs"][0]["url"]
    page, holder_url = root.get(url).text, url.replace(queue.name, other.name).replace(held, holder)
    assert all(text in page for text in ("Waiting for a lock", "&lt;b&gt;/", "secret", holder_url))
    assert "Due at" not in page
    assert "This job" in root.get(holder_url).text
    page = staff("view_queuestate").get(url).text
    assert holder_url in page
    assert "secret" not in page
    settings.VTRR = settings.VTRR | {"REDACT": lambda name, args, kwargs: ([], {})}
    assert "secret" not in root.get(url).text


def test_waiting_jobs_have_places_and_a_metric(queues):
    queue, other = queues
    ids = put(queue, "AB")
    put(other, "C")
    put(queue, "D", delay=100)
    ids += put(queue, "E")
    reasons = [queue.for_tenant("a").explain(job_id).reasons[0] for job_id in ids]
    assert [one.place for one in reasons] == [None, 1, 3]
    assert "number 3" in reasons[2].message
    metrics = {one.name: one.samples for one in VTRRCollector(queues).collect()}
    assert [one.value for one in metrics["vtrr_jobs_waiting_for_lock"]] == [2, 1]


@pytest.mark.parametrize("problem", ["retry", "slow task"])
def test_an_estimate_counts_the_waiting_jobs_unless_their_lock_is_slower(queue, problem):
    for step in (-1, 0, 1):  # One job has finished every second.
        PartitionSample.objects.using(queue.config.database).create(
            queue=queue.name,
            at=floor(datetime.now(UTC), TENANT_STEP) + step * TENANT_STEP,
            partition_key="a",
            finishes=",".join(["10"] * 30),
        )
    put(queue, "A" * 200, ordered=True)
    put(queue, "B" * 33, lock="y", lock_limit=2, task="other")
    put(queue, "C", delay=100)
    estimate = queue.estimate("a")
    assert (estimate.jobs, estimate.remaining.total_seconds()) == (233, 233)
    first, second, _ = take(queue, "ABB")
    if problem == "retry":
        queue.retry(first, 3600)
    else:
        queue.finish([outcome(OutcomeKind.ACK, second, runtime=60.0)])
        queue.measure()
        PartitionSample.objects.using(queue.config.database).update(completed=300)
    assert queue.estimate("a") is None
