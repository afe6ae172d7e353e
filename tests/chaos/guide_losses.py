"""Make the ``guide`` scenario's Redis lose data, while an operator pauses and removes jobs."""

import time

import redis

from tests.chaos.guide_atomic_ledger import FLUSH, KEY, KEYS, KILL, KINDS, SNAPSHOT
from tests.chaos.guide_site import REDIS_DATABASE
from tests.chaos.guide_users import logged_in
from tests.chaos.guide_workload import HELD_FLAG, USERS

PURGED_USER, *OTHER_USERS = USERS
"""Only one tenant is purged, because a purge would hide a lost job."""

WAITING_UPLOADS = 3


class Losses:
    """The faults in which Redis loses data. ``wait`` and ``update`` are methods of ``run``."""

    def __init__(self, run, stack, wait, update):
        self._wait, self._update = wait, update
        self._run, self._rng, self._redis = run, run.rng, run.redis
        self._ledger, self._journal = run.atomic_ledger, run.journal
        self._operator = stack.enter_context(logged_in(run.url, PURGED_USER))
        self._client = stack.enter_context(redis.Redis.from_url(self._redis.url(REDIS_DATABASE)))
        self._dump = self._redis.folder / "dump.rdb"
        self._snapshot = None
        self._deleted_keys = set()
        self._count = 0

    def inject(self, name):
        """Lose data while one job is running, a tenant is paused, and others are uploading."""
        self._remove_jobs_after_snapshot()
        paused, busy = self._rng.sample(OTHER_USERS, 2)
        waiting = self._pause(paused)
        self._hold_job(busy)

        self._journal.say("loss began", name, time.time())
        faults = {
            KILL: self._run.kill_redis,
            FLUSH: lambda: self._operate("clear cache"),
            SNAPSHOT: self._restart_from_snapshot,
            KEY: lambda: self._delete_keys(1),
            KEYS: lambda: self._delete_keys(self._rng.randint(2, 6)),
        }
        faults[name]()
        if self._rng.random() < 0.5:  # The operator may be the first to meet the loss.
            self._cancel(waiting)
        self._wait_for_new_jobs({*USERS} - {paused})
        self._journal.say("loss ended", name, time.time())

        (self._run.folder / HELD_FLAG).unlink()
        self._resume(paused)

    def _remove_jobs_after_snapshot(self):
        """Save a snapshot that has a pause and jobs, and then remove both from Redis."""
        waiting = self._pause(PURGED_USER)
        self._client.save()
        self._snapshot = self._dump.read_bytes()
        self._dump.unlink()  # Otherwise, every restart would load it.
        self._cancel(waiting)
        if self._count % 2 == 0:
            self._journal.say("purging", PURGED_USER)
            self._operate("purge", user=PURGED_USER)
            self._journal.say("purged", PURGED_USER)
        self._count += 1
        self._resume(PURGED_USER)

    def _restart_from_snapshot(self):
        self._redis.kill()
        self._dump.write_bytes(self._snapshot)
        self._redis.start()
        self._dump.unlink()

    def _delete_keys(self, count):
        """Prefer keys that no earlier fault has deleted."""
        deleted = []
        while len(deleted) < count:
            keys = sorted(key.decode() for key in self._client.keys("vtrr:*"))
            key = self._rng.choice([one for one in keys if one not in self._deleted_keys] or keys)
            if self._client.delete(key):
                self._deleted_keys.add(key)
                deleted.append(key)
        self._journal.say("deleted keys", deleted)

    def _hold_job(self, user):
        """Keep one of the user's next jobs running until ``HELD_FLAG`` is removed."""
        (self._run.folder / f"hold-{user}-{self._rng.choice(KINDS)}").touch()
        self._wait((self._run.folder / HELD_FLAG).exists, f"a job of {user} to start")

    def _wait_for_new_jobs(self, users):
        """A tenant's older jobs come first, so the held one would have started again by then."""
        self._update()
        first = max(self._ledger.uploads) + 1

        def stalled():
            uploads = self._ledger.uploads.items()
            return users - {one.user for number, one in uploads if number >= first and one.ended}

        self._wait(lambda: not stalled(), lambda: f"new jobs of {sorted(stalled())} to run")

    def _operate(self, action, **form):
        response = self._operator.post("/operate/", data={"action": action, **form})
        assert response.status_code == 200, f"{action} got status {response.status_code}."
        return response.json()["result"]

    def _pause(self, user):
        """Return the numbers of some uploads that have been accepted since the pause."""
        self._operate("pause", user=user)
        self._journal.say("paused", user, time.time())
        self._wait(
            lambda: len(self._ledger.accepted_in_pause(user)) >= WAITING_UPLOADS,
            f"uploads of {user}",
        )
        return self._ledger.accepted_in_pause(user)

    def _resume(self, user):
        self._journal.say("resuming", user)
        self._operate("resume", user=user)

    def _cancel(self, numbers):
        """Cancel a waiting job, preferably a member of a batch."""
        uploads = self._ledger.uploads
        number = self._rng.choice([n for n in numbers if uploads[n].kind == "batch"] or numbers)
        part = self._rng.choice(sorted(uploads[number].parts))
        job_id = uploads[number].job_ids[part]
        cancelled = self._operate("cancel", id=job_id)
        assert cancelled == [job_id], f"cancel() didn't find job {job_id} of upload {number}."
        self._journal.say("cancelled", number, part)
