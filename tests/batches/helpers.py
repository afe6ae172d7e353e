"""Tasks and shortcuts for the tests of batches, progress and stopping."""

from vtrr_django.domain.job.batch_status import COUNTS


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


def summary(batch_id, completed=0, failed=0, cancelled=0, pending=0):
    """Return a callback's argument."""
    counts = (completed, failed, cancelled, pending)
    return dict(zip(("id", *COUNTS), (batch_id, sum(counts), *counts), strict=True))


def counts(queue, batch_id):
    """Return a batch in the same form."""
    queue.archive()
    batch = queue.find_batch(batch_id)
    return {name: getattr(batch, name) for name in ("id", *COUNTS)}
