"""Tasks and shortcuts for the tests of batches, progress and stopping."""

from tests.contract import jobs
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.job.batch_status import COUNTS
from vtrr_django.testing import run_jobs


class Tasks:
    """A member that does what its argument says, and a callback that records its argument."""

    def __init__(self, queue):
        self.queue, self.calls, self.ran = queue, [], []
        self.work = queue.task(name="work", bind=False)(self._work)
        self.then = queue.task(name="then", bind=False)(self._then)

    def _then(self, batch):
        self.calls.append(batch)

    def _work(self, what="ok"):
        self.ran.append(what)
        if what == "fail":
            raise ValueError("broken")

    def batch(self, *whats, key="a"):
        """Return the ids of a new batch and of its members."""
        with self.queue.batch(then=self.then, partition_key=key) as batch:
            ids = [self.work.enqueue(what) for what in whats]
        return batch.id, ids


def summary(batch_id, completed=0, failed=0, cancelled=0, pending=0, *, outcome=None, run=1):
    """Return a callback's argument. By default, its outcome is the worst of its members'."""
    counts = (completed, failed, cancelled, pending)
    outcome = outcome or ("failed" if failed else "cancelled" if cancelled else "completed")
    values = (batch_id, sum(counts), *counts, outcome, run)
    return dict(zip(("id", *COUNTS, "outcome", "run"), values, strict=True))


def counts(queue, batch_id):
    """Return a batch in the same form, with the default outcome."""
    queue.archive()
    batch = queue.find_batch(batch_id)
    found = {name: getattr(batch, name) for name in ("id", *COUNTS)}
    return summary(batch.id, *list(found.values())[2:], run=batch.run) | found


def fail_next(queue, count=1, error_class="ValueError"):
    for job in queue.lease(count):
        assert queue.finish([jobs.outcome(OutcomeKind.FAIL, job, error_class=error_class)]) == [
            True
        ]
    queue.archive()


def failed_batch(tasks, size=1):
    """Return a finished batch whose members have failed, but succeed when they are requeued."""
    batch, ids = tasks.batch(*["ok"] * size)
    fail_next(tasks.queue, size)
    run_jobs(tasks.queue)
    assert tasks.calls.pop() == summary(batch, failed=size)
    return batch, ids


def cancelled_batch(tasks):
    """Return a cancelled batch with two members that had failed, and one that was waiting."""
    batch, ids = tasks.batch("first", "second", "waiting")
    fail_next(tasks.queue, 2)
    tasks.queue.cancel_batch(batch)
    run_jobs(tasks.queue)
    assert tasks.calls.pop() == summary(batch, failed=2, cancelled=1, outcome="cancelled")
    return batch, ids
