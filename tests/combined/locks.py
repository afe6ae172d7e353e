"""The state machine's checks of locks. It only repairs them after Redis has lost data."""

from collections import Counter

from tests.queues.locks.helpers import requests
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.job.locks import HOLD_SECONDS, Stage, lock_of, stored_lock
from vtrr_django.models import LockRequest

LOCKS = {
    None: {},
    "one": {"lock": "one"},
    "two": {"lock": "two", "lock_limit": 2},
    "ordered": {"lock": "ordered", "ordered": True},
}


class LockRules:
    """``waiting`` has the undelayed jobs that have not had a turn, in order, with their locks.

    ``holders`` has the jobs that have started, and must still have their locks.
    """

    def __init__(self, queue, clock):
        self.queue, self.clock = queue, clock
        self.seen, self.waiting, self.holders = set(), {}, {}
        LockRequest.objects.using(queue.config.database).delete()  # From an abandoned example.

    def accepted(self, job_id):
        job = self.queue.job(job_id)
        if job and job_id not in self.seen and (lock := stored_lock(job.payload)):
            self.waiting[job_id] = (job.partition_key, lock)
        self.seen.add(job_id)

    def _forget_ended(self):
        live = self.queue.engine.live_ids(list(self.seen))
        self.seen = live
        self.waiting = {job_id: key for job_id, key in self.waiting.items() if job_id in live}
        self.holders = {job_id: key for job_id, key in self.holders.items() if job_id in live}

    def started(self, job):
        if (lock := lock_of(job.options)) is None:
            return
        self.seen.add(job.id)
        self._forget_ended()
        self.holders[job.id] = key = (job.partition_key, lock)
        count = list(self.holders.values()).count(key)
        assert count <= lock.limit, "Rule 9: Too many jobs have a lock."
        if job.id in self.waiting:
            earlier = list(self.waiting.values())[: list(self.waiting).index(job.id)]
            assert count + earlier.count(key) <= lock.limit, "Rule 9: A job has overtaken another."
            del self.waiting[job.id]

    def ended(self, job, outcome):
        lock = lock_of(job.options)
        if lock and outcome and outcome.kind is not OutcomeKind.RELEASE and not lock.ordered:
            self.holders.pop(job.id, None)

    def refused(self, job, outcome):
        was_known = self.waiting.pop(job.id, None) or self.holders.pop(job.id, None)
        if was_known and self.clock.offset < HOLD_SECONDS:
            assert outcome.delay != HOLD_SECONDS, "Rule 10: A job was leased outside its turn."

    def check(self):
        self._forget_ended()
        rows = list(requests(self.queue))
        ids = [row.id for row in rows]
        live = self.queue.engine.live_ids(ids)
        assert sorted(ids) == sorted(live), "Rule 10: A request was left behind."
        now, scheduled = self.queue.depth().now, self.queue.jobs("scheduled", limit=1000).jobs
        held = {job.id for job in scheduled if (job.ready_at - now).total_seconds() > 3000}
        holders = Counter(row.digest for row in rows if row.permit)
        full = {row.digest for row in rows if holders[row.digest] == row.lock_limit}
        blocked = {row.id for row in rows if row.stage == Stage.WAITING and row.digest in full}
        assert held <= blocked, "Rule 10: A job is waiting for a free lock."
        permitted = {row.id for row in rows if row.permit}
        assert self.holders.keys() <= permitted, "Rule 9: A job has lost its lock."
        idle = {job.id for job in scheduled} & permitted
        assert idle <= self.holders.keys(), "Rule 10: A job has kept its lock during a delay."
