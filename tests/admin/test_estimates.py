"""Finish estimates, in Python and in the admin."""

from datetime import UTC, datetime, timedelta

import pytest

from tests.admin.helpers import get_page, queue_url
from tests.contract.jobs import put
from tests.errors import invalid
from tests.queues.batches.helpers import Tasks
from vtrr_django.models import PartitionSample
from vtrr_django.queues.stats.writer import TENANT_STEP, floor

pytestmark = pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])


@pytest.fixture
def tasks(queue):
    return Tasks(queue)


@pytest.fixture
def batch(queue, tasks):
    """Tenant 7 finishes a job every ten seconds. It has a batch of 12 jobs, then 18 more."""
    for step in (-1, 0, 1):
        PartitionSample.objects.using(queue.config.database).create(
            queue=queue.name,
            at=floor(datetime.now(UTC), TENANT_STEP) + step * TENANT_STEP,
            partition_key="7",
            finishes=",".join("1" * 30),
        )
    batch, _ = tasks.batch(*["ok"] * 13, key="7")
    put(queue.engine, *"7" * 18)
    assert queue.ack(queue.lease(1)[0])
    queue.archive()
    return batch


def test_tenants_and_batches_are_estimated(queue, tasks, batch, root):
    new, _ = tasks.batch("ok", key="new")

    assert queue.estimate(7).remaining == timedelta(minutes=5)
    assert queue.estimate_batch(batch).remaining == timedelta(minutes=2)
    assert queue.estimate("new") is queue.estimate("unknown") is None
    assert queue.estimate_batch(new) is queue.estimate_batch("unknown") is None
    with invalid("partition_key"):
        queue.estimate(["7"])
    pages = {
        queue_url(queue): "about 5 min",
        queue_url(queue, "partition", key="7"): "about 5 min",
        queue_url(queue, "batches"): "about 2 min",
        queue_url(queue, "batch", batch): "about 2 min",
    }
    for url, text in pages.items():
        page = get_page(root, url)
        assert ("Estimated" in page.text, page.text.count(text)) == (True, 1), url

    queue.pause()

    assert queue.estimate(7) is queue.estimate_batch(batch) is None
    assert not [url for url in pages if "about " in get_page(root, url).text]
