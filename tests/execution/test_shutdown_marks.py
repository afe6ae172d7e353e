import pytest

from tests.contract.jobs import put
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.shutdown_marks import ShutdownMarks


@pytest.mark.stores("sqlite")
def test_a_late_lease_is_marked_and_a_hard_time_limit_still_counts(store, make_queue):
    queue = make_queue()
    ids = put(queue.engine, "a", "a")
    tracker = LeaseTracker(queue.source, "w", NoHooks())
    marks = ShutdownMarks(tracker)
    [stuck] = tracker.finish_and_lease([], 1)
    marks.update()
    stuck.overdue = True
    tracker.drop(stuck, "stuck")
    tracker.finish_and_lease([], 1)
    marks.update()
    store.advance(queue.name, 3600)
    assert queue.reclaim() == 2
    assert [queue.find(job_id).timeouts for job_id in ids] == [1, 0]
