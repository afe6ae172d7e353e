"""The page of a job that waits for room in a backlog."""

import pytest

from tests.admin.helpers import job_url


@pytest.mark.stores("sqlite")
def test_the_page_describes_the_full_backlog(make_queue, root):
    queue = make_queue(PARTITION_BACKLOG=3)

    @queue.task
    def unpack(self):
        unpack.queue("acme", [{}] * 2)

    unpack.queue("acme", [{"delay": 600}] * 2)
    job_id = unpack.enqueue(partition_key="acme")
    assert queue.worker().run_burst().failed == 0
    page = root.get(job_url(queue, job_id)).content.decode()
    assert "The job is waiting for room in a backlog" in page
    assert "PARTITION_BACKLOG of tenant “acme”" in page
