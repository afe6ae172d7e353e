"""Mix all features at random, and check these rules on every store.

1. A request is never lost by merging it into a job that won't do its work, such as an expired or
   stopped one, or a member of a batch that is then cancelled.
2. Identical unique jobs never run at the same time, and don't
   pile up.
3. An enqueue doesn't wait for another transaction's unique key, and its job commits with its own
   transaction. It does wait for an `id` or `msg_id` that you pass.
4. A batch calls back once each time that its work has ended, and in that
   order. Its counts and its cancellation cover exactly that work.
5. A job that never starts uses no rate.
6. A backlog limit lets a running job enqueue one successor, but
   no fan-out. A refused job waits for room.
7. A tenant whose settings can't be read affects
   no other tenant, and health reports its stuck jobs.
8. A resumable job never repeats a saved step and doesn't expire.
   No request that needs a whole run is merged into it.
9. A lock never has more holders than its limit, and jobs get it in order.
10. A job that waits for a lock can start as soon as that is free, and leaves nothing behind.

The machine only records what was requested and what has run. It doesn't predict the queue.
"""

import logging
import math
import sys
from collections import Counter
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass
from functools import partial, wraps
from unittest import mock

import pytest
from django.db import transaction
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from tests.combined import explanations, losses
from tests.combined.attempts import Attempt, obey
from tests.combined.clock import Clock
from tests.combined.locks import LOCKS, LockRules
from tests.engine_calls import failed_ids
from vtrr_django import Discard, JobStopped, JobYielded, QuotaExceeded, Snooze, current_job
from vtrr_django.domain.job import batch_status
from vtrr_django.domain.job.batch_status import callback_id
from vtrr_django.domain.job.unique_keys import is_draft
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.exceptions import Retry, StoreUnavailable
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.health import check_health
from vtrr_django.queues.batches.finishing import Batches
from vtrr_django.testing import fire_schedule

LEASE, BACKLOG = 3000, 5
INTERVAL, BURST = 1000, 2
"""The rate of the tenant "slow". All times are far apart, so that real time doesn't matter."""

TENANTS = ("a", "slow")
tenants = st.sampled_from(("a", "a", "slow"))
calls = st.fixed_dictionaries(
    {
        "partition_key": tenants,
        "n": st.sampled_from((0, 0, 0, 1)),
        "unique": st.sampled_from(("until_started", "until_finished", False)),
        "expires": st.sampled_from((None, None, 500, 5000)),
        "delay": st.sampled_from((None, None, None, 300)),
        "lock": st.sampled_from((None, None, "ordered", *LOCKS)),
    }
)
picks = st.integers(0, 20)
ENDS = {
    "complete": lambda: None,
    "fail": Discard,
    "retry": lambda: Retry(2000),
    "retry now": lambda: Retry(0),
    "snooze": lambda: Snooze(2000),
    "crash": SystemExit,
    "yield": JobYielded,
}
FIRST_CALLS = ("renewal", "maintenance", "enqueue", "outcome", "cancel")
RACES = ("before", "while closing", "before the callback", "after the callback")


@dataclass(eq=False)
class Request:
    """An accepted request. ``owners`` has its batches, and None if it was made outside any."""

    job_id: str
    work: tuple
    deadline: float
    owners: set
    is_open: bool = True
    needs_whole_run: bool = False


def work_of(partition_key, kwargs):
    """Return what identical jobs have in common."""
    return partition_key, kwargs.get("n"), kwargs.get("serial")


def one_of(values, pick):
    return list(values)[pick % len(values)]


def only_if(condition):
    """Like ``precondition``, except that after a loss of data the rule is chosen and does nothing.

    Hypothesis needs repeatable preconditions, but the queue's state after a rebuild can vary.
    """

    def decorate(method):
        @wraps(method)
        def guarded(self, *args, **kwargs):
            if condition(self):
                method(self, *args, **kwargs)

        return precondition(lambda self: self.has_lost_data or condition(self))(guarded)

    return decorate


class Machine(RuleBasedStateMachine):
    make_queue = None
    can_lose_data = has_lost_data = False

    def __init__(self):
        super().__init__()
        self.stack, self.rates = ExitStack(), {"a": None, "slow": f"1/{INTERVAL}s burst {BURST}"}
        self.requests, self.prefetched, self.running, self.crashed = [], [], [], {}
        self.batches, self.cancelled, self.finished, self.callbacks = [], set(), set(), Counter()
        self.paused, self.fan_outs, self.leased_at, self.calls = set(), set(), {}, []
        self.cancelled_before, self.steps, self.ids = {}, Counter(), set()
        self.empty_at, self.serial = -INTERVAL * BURST, 0
        self.repeatable_callbacks, self.restored_drafts = Counter(), set()
        self.endings, self.summaries, self.once_cancelled = {}, [], set()

    @initialize(queue_rate=st.booleans(), first=st.lists(calls, min_size=2, max_size=4))
    def set_up(self, queue_rate, first):
        self.queue = queue = type(self).make_queue(
            PARTITION_RATE=lambda key: self.rates[key],
            PARTITION_BACKLOG=BACKLOG,
            LEASE_SECONDS=LEASE,
            MAX_TIMEOUTS=2,
            RETRY=None,
            COST="runtime" if len(first) % 2 else "weight",
            COMPLETED_RETENTION=None,
            **({"RATE": "1000/s"} if queue_rate else {}),
        )
        self.clock = self.stack.enter_context(Clock().installed())
        self.locks = LockRules(queue, self.clock)
        self.task = queue.task(lambda self, n, kind=False, serial=None: obey(), name="work")
        self.then = queue.task(lambda _, batch: self._call_back(batch), name="then")
        tick = queue.task(lambda self: None, name="tick")
        queue.schedule("global", tick, every=10**6)
        queue.schedule("each", tick, every=10**6, tenants=lambda: ["gone", "a"], lock="one")
        self.tracker = LeaseTracker(queue.source, "worker", NoHooks())
        self.redis = losses.RedisData(queue) if self.can_lose_data else None
        self.enqueue(first, atomic=False)

    def _call_back(self, batch):
        self.callbacks.update([callback_id(batch["id"], batch["run"])])
        self.summaries.append(batch)

    # Requests

    def _enqueue(self, call):
        """Return the arguments of :meth:`_accept`."""
        self.calls.append(call)
        options, self.serial = dict(call), self.serial + 1
        kwargs = {"n": options.pop("n"), "kind": call["unique"]}
        options |= LOCKS[options.pop("lock")]
        if call["unique"]:
            options["unique_on"] = ["n"]
        else:
            kwargs["serial"] = self.serial
        job_id = self.task.using(**options).enqueue(**kwargs)
        if call["delay"] and job_id not in self.ids:
            self.locks.seen.add(job_id)
        self.ids.add(job_id)
        return job_id, work_of(call["partition_key"], kwargs), call["expires"], call["unique"]

    def _accept(self, job_id, work, expires, kind, owners=(None,), *, resumes=False):
        self.locks.accepted(job_id)
        deadline = self.clock.offset + (expires or float("inf"))
        self.requests.append(request := Request(job_id, work, deadline, set(owners)))
        request.needs_whole_run = kind == "until_started" and not resumes
        is_running = any(one.job.id == self._resolve(job_id) for one in self.running)
        if resumes and is_running:  # An identical job has started since this one failed.
            request.is_open = False
        if kind == "until_finished" and (is_running or self._resolve(job_id) in self.crashed):
            stopping = self.queue.find(job_id).stop_requested
            assert not stopping, "Rule 1: A request has joined a job that is being stopped."
            request.is_open = False

    def _transaction(self, atomic):
        return transaction.atomic(self.queue.config.database) if atomic else nullcontext()

    @rule(calls=st.lists(calls, min_size=1, max_size=3), atomic=st.booleans())
    def enqueue(self, calls, atomic):
        accepted = []
        with self._transaction(atomic):
            for call in calls:
                with suppress(QuotaExceeded):
                    accepted.append(self._enqueue(call))
        for one in accepted:
            self._accept(*one)

    @rule(calls=st.lists(calls, max_size=3), atomic=st.booleans())
    def batch(self, calls, atomic):
        with suppress(QuotaExceeded):
            block = self.queue.batch(then=self.then, partition_key="a")
            with self._transaction(atomic), block:
                accepted = [self._enqueue(call) for call in calls]
            self.batches.append(block.id)
            for one in accepted:
                self._accept(*one, [block.id])

    @rule(name=st.sampled_from(("global", "each")))
    def fire(self, name):
        fire_schedule(name, self.queue)

    # Workers

    def _lease(self):
        leases = self.tracker.finish_and_lease([], 1)
        for lease in leases:
            self.crashed.pop(lease.job.id, None)
            self.cancelled_before[lease.job.token] = self.cancelled.copy()
            if lease.job.partition_key == "slow":
                now = self.leased_at[lease] = self.clock.offset
                self.empty_at = max(self.empty_at, now - INTERVAL * BURST) + INTERVAL
        if not leases:
            self._check_idle()
        return leases

    def _check_idle(self):
        for tenant in self.queue.partitions():
            key = tenant.partition_key
            if not tenant.ready or key in self.paused:
                continue
            if key == "slow" and self.rates[key]:
                has_token = self.empty_at + INTERVAL + 10 < self.clock.offset
                assert not has_token, "Rule 5: Jobs that never started have used the rate."
            else:
                [health] = check_health([self.queue]).queues
                problems = [one.sentence for one in health.findings if one.status != "ok"]
                is_known = key and any(repr(key) in one for one in problems)
                assert is_known or (key in self.rates and tenant.rate_limited), (
                    f"Rule 7: The jobs of {key!r} are stuck."
                )

    def _refund(self, lease):
        if lease in self.leased_at:
            self.empty_at -= max(0, INTERVAL - (self.clock.offset - self.leased_at[lease]))

    @rule()
    def prefetch(self):
        self.prefetched += self._lease()

    @rule()
    @only_if(lambda self: self.prefetched)
    def release(self):
        self._refund(lease := self.prefetched.pop())
        self.tracker.finish_and_lease([lease], 0)

    @rule(how=st.sampled_from((None, None, *ENDS)), saves=st.booleans())
    def run(self, how, saves):
        """Start a job, and leave it running unless ``how`` ends it."""
        self._run(how, saves)

    @rule(pick=picks, how=st.sampled_from(list(ENDS)), times=st.integers(1, 4))
    @only_if(lambda self: self.requests)
    def repeat(self, pick, how, times):
        """Request the same work several times, while its runs keep ending in the same way."""
        for _ in range(times):
            self.enqueue([one_of(self.calls, pick)], atomic=False)
            self._run(how)

    @rule(call=calls, lock=st.sampled_from(list(LOCKS)[1:]), how=st.sampled_from(list(ENDS)))
    def contend(self, call, lock, how):
        """Store several jobs for one lock together, and run some."""
        self.batch([call | {"lock": lock, "unique": False}] * 3, atomic=False)
        for _ in range(3):
            self._run(how)

    @rule(times=st.integers(1, 6))
    @only_if(lambda self: not self.prefetched)
    def run_as_explained(self, times):
        for _ in range(times):
            self.wait(0)  # Otherwise, the lease could reclaim a job that was not explained.
            before = explanations.explain_all(self.queue)
            self.prefetch()
            if not self.prefetched:
                explanations.check_nothing_leased(self.queue, before)
                return
            [lease] = self.prefetched
            self._run("complete")
            explanations.check_leased(lease, before[lease.job.id], self.queue.depth().now)

    def _run(self, how, saves=False):
        if not (leases := self.prefetched or self._lease()):
            return False
        attempt = Attempt(leases.pop(0))
        if attempt.has_started:
            self._check_start(attempt.job)
            self.locks.started(attempt.job)
            attempt.successors = 0
            self.running.append(attempt)
            attempt.call(partial(self._take_steps, attempt.job.id, saves or how == "yield"))
            if how is not None:
                self.end(-1, how)
        else:
            self.locks.refused(attempt.job, attempt.lease.outcome)
            has_expired = attempt.lease.outcome.error_class.endswith("JobExpired")
            assert not (has_expired and self.steps[attempt.job.id]), "Rule 8: A job has expired."
            if attempt.job.task_name == "work":
                self._refund(attempt.lease)
            self.tracker.finish_and_lease([attempt.lease], 0)
            if self._status(attempt.job.id) == "failed":
                self._check_none_lost(self._requests_of(attempt.job.id))
        return True

    def _take_steps(self, job_id, saves):
        """Pass the job's saved steps, and perhaps save one more."""
        for number in range(self.steps[job_id]):
            assert current_job().step(f"{number}", str) == job_id, "Rule 8: A step has run again."
        if saves:
            with suppress(JobStopped):
                current_job().step(f"{self.steps[job_id]}", str, job_id)
                self.steps[job_id] += 1

    def _check_start(self, job):
        work = work_of(job.partition_key, job.kwargs)
        others = [work_of(one.job.partition_key, one.job.kwargs) for one in self.running]
        assert not (job.kwargs["kind"] and work in others), (
            "Rule 2: Identical jobs are running at the same time."
        )
        own = self._requests_of(job.id)
        cancelled = self.cancelled_before[job.token]  # A leased job only gets a request to stop.
        is_wanted = not own or any(one.owners - cancelled for one in own)
        assert is_wanted, "Rule 4: A member of a cancelled batch has started."
        for request in self.requests:
            if not (self.steps[job.id] and request.needs_whole_run):
                request.is_open &= request.work != work

    @rule(pick=picks, how=st.sampled_from(list(ENDS)))
    @only_if(lambda self: self.running)
    def end(self, pick, how):
        attempt = self.running.pop(pick % len(self.running))
        attempt.end(ENDS[how]())
        self.locks.ended(attempt.job, attempt.lease.outcome)
        if attempt.lease.outcome and attempt.lease.outcome.yielded:
            self._refund(attempt.lease)
        if how in ("snooze", "yield") and attempt.successors:
            self.fan_outs.add(attempt.job.id)
        if how == "crash":
            self.crashed[attempt.job.id] = attempt
        else:
            self.tracker.finish_and_lease([attempt.lease], 0)

    @rule(pick=picks, call=calls, extends=st.booleans())
    @only_if(lambda self: self.running)
    def follow_up(self, pick, call, extends):
        attempt, key = one_of(self.running, pick), call["partition_key"]
        before, owners = self._waiting(key), {None}
        if extends:
            parents = self._requests_of(attempt.job.id)
            owners = {owner for one in parents for owner in one.owners}
            if len(owners) != 1 or owners & self.finished:
                return  # Its batches may have changed since it started.

        def enqueue():
            with self.queue.extend_batch() if extends else nullcontext():
                return self._enqueue(call)

        try:
            accepted = attempt.call(enqueue)
        except QuotaExceeded:
            may_refuse = attempt.successors or attempt.job.id in self.fan_outs
            assert may_refuse, "Rule 6: A job could not enqueue its one successor."
            self.fan_outs.add(attempt.job.id)
            return
        if not owners <= self.cancelled:
            self._accept(*accepted, owners)
        attempt.successors += before >= BACKLOG and self._waiting(key) > before
        assert attempt.successors <= 1, "Rule 6: A fan-out has exceeded the limit."

    def _renew(self, seconds):
        """Renew leases as a worker does, and make them older by ``seconds``."""
        for lease in [*self.prefetched, *(one.lease for one in self.running)]:
            assert self.queue.renew(lease.job), "A job has lost its lease."
            lease.received_at -= seconds

    @rule(seconds=st.sampled_from((110, 700, 2200, 3300)))
    def wait(self, seconds):
        self.clock.advance(seconds)
        self._renew(seconds)
        self.queue.engine.reclaim()  # The queue's own method would also repair locks.
        self.crashed = {i: one for i, one in self.crashed.items() if self._status(i) == "running"}

    @rule()
    @only_if(lambda self: set(self.batches) - self.finished)
    def maintain(self):
        self.queue.archive()
        self.queue.finish_batches()

    # Redis loses its data

    def _send(self):
        self.queue.source.sender.send(math.inf, grace=0)

    @precondition(lambda self: self.can_lose_data)
    @rule(confirms=st.booleans())
    def save_snapshot(self, confirms):
        if confirms:
            self._send()
        self.redis.save_snapshot()

    @precondition(lambda self: self.can_lose_data)
    @rule(
        kind=st.sampled_from(losses.KINDS),
        chosen=st.lists(st.integers(0, 50), min_size=1, max_size=3),
        before=st.sets(st.sampled_from(("archive", "send"))),
        first=st.sampled_from(FIRST_CALLS),
        call=calls,
    )
    def lose_data(self, kind, chosen, before, first, call):
        """Let ``first`` meet the loss, and then wait until jobs may start again."""
        if "archive" in before:
            self.queue.archive()
        if "send" in before:
            self._send()
        called = [one for one in self.callbacks if self.callbacks[one]]
        self.repeatable_callbacks.update(one for one in called if not self.redis.is_archived(one))
        self.redis.lose(kind, chosen)
        self.has_lost_data = True
        if first == "maintenance":
            self._send()
        elif first == "enqueue":
            self.enqueue([call], atomic=False)
        elif first == "outcome" and self.running:
            self.end(chosen[0], "complete")
        elif first == "cancel" and self.requests:
            # Outside a transaction, this would wait for the workers' renewals.
            with suppress(StoreUnavailable), self._transaction(atomic=True):
                self.stop(chosen[0], "cancel")
        self._renew(0)
        self._send()
        self._renew(0)
        self.queue.locks.repair()
        self.restored_drafts.update(job.id for job in self._waiting_jobs() if is_draft(job.msg_id))
        self.wait(110)

    @precondition(lambda self: self.can_lose_data)
    @rule(call=calls, how=st.sampled_from(list(ENDS)), first=st.sampled_from(FIRST_CALLS))
    def lose_last_second(self, call, how, first):
        """Return to a snapshot that only lacks an outcome, an enqueue and a lease."""
        self.save_snapshot(confirms=True)
        if self.running:
            self.end(0, how)
        self.enqueue([call], atomic=False)
        self._run(None)
        self.lose_data("snapshot", [0], (), first, call)

    # Operators

    def _failed(self):
        return [
            job.id
            for job in self.queue.engine.dead_letters(failed_ids(self.queue.engine))
            if job.task_name == "work"
        ]

    def _accept_again(self, old, job_id, owners, resumes=False):
        work, expires = work_of(old.partition_key, old.kwargs), '"expires"' in old.payload
        self._accept(job_id, work, expires and 0.1, old.kwargs["kind"], owners, resumes=resumes)

    @rule(restart=st.booleans(), by_id=st.booleans())
    @only_if(_failed)
    def requeue(self, restart, by_id):
        failed = {job_id: self.queue.find(job_id) for job_id in self._failed()}
        ids = self.queue.requeue(list(failed) if by_id else None, restart=restart)
        batches = {one.id: one for one in self.queue.batches(limit=1000)}
        self.finished -= {one.id for one in batches.values() if not one.finished_at}
        self.cancelled -= {one.id for one in batches.values() if not one.cancel_requested_at}
        for job_id in filter(failed.get, ids):
            old = self.queue.find(job_id)
            if restart:
                del self.steps[job_id]
            # A member is pending again, so cancelling its batch deletes it. A copy's payload names
            # its original's batch, but it has never joined that.
            joined = {owner for one in self._requests_of(old.id) for owner in one.owners}
            if not by_id:
                assert not failed[job_id].stopped, "Rule 4: A stopped job was requeued in bulk."
            unfinished = joined - self.finished - self.cancelled
            names = batch_status.owners(load_options(old.payload))
            owners = {name if name in unfinished else None for name in names}
            self._accept_again(old, old.id, owners, resumes=bool(self.steps[job_id]))

    @rule(call=calls, moment=st.sampled_from(RACES), by_id=st.booleans(), loses=st.booleans())
    def repair(self, call, moment, by_id, loses):
        """Fail a batch's members, and requeue them at some moment of its ending."""
        self.batch([call | {"unique": False, "delay": None}] * 2, atomic=False)
        for how in ("fail", "complete", "fail"):
            self._run(how)
            self.locks.check()
        requeue = partial(self.requeue, restart=False, by_id=by_id)
        prepare, pending = Batches._callback, [requeue] if moment == "while closing" else []

        def prepare_beside_a_requeue(*args):
            prepared = prepare(*args)
            while pending:
                pending.pop()()
            return prepared

        if moment != "before":
            with mock.patch.object(Batches, "_callback", prepare_beside_a_requeue):
                self.queue.archive()
                self.queue.finish_batches()
            self.batches_finish_after_their_work()
        if moment == "after the callback":
            self._run("complete")
        requeue()
        if loses and self.can_lose_data:
            self.lose_data("flush", [0], (), "maintenance", call)

    @rule()
    @only_if(_failed)
    def copy(self):
        failed = self._failed()
        for old, job_id in zip(map(self.queue.find, failed), self.queue.copy(failed), strict=True):
            self._accept_again(old, job_id, {None})

    def _withdraw(self, applies):
        for request in self.requests:
            request.is_open &= not applies(request)

    @rule(pick=picks, action=st.sampled_from(("stop", "cancel")))
    @only_if(lambda self: self.requests)
    def stop(self, pick, action):
        job_id = self._resolve(one_of(self.requests, pick).job_id)
        joined = self._requests_of(job_id)
        if getattr(self.queue, action)(job_id):
            self._withdraw(lambda one: one in joined)

    @rule(pick=picks, atomic=st.booleans())
    @only_if(lambda self: self.queue.depth().scheduled)
    def run_now(self, pick, atomic):
        job = one_of(self.queue.jobs("scheduled").jobs, pick)
        delays = {"delayed", "snoozed", "retry"}
        had_delay = bool(delays.intersection(self.queue.explain(job.id).codes))
        with self._transaction(atomic):
            assert self.queue.run_now(job.id) == had_delay
        assert delays.isdisjoint(self.queue.explain(job.id).codes)
        assert self.queue.job(job.id).delivery_count == job.delivery_count

    @rule(pick=picks, atomic=st.booleans())
    @only_if(lambda self: self.batches)
    def cancel_batch(self, pick, atomic):
        with self._transaction(atomic):
            batch = self.queue.cancel_batch(one_of(self.batches, pick))
        if batch.cancel_requested_at:
            self.cancelled.add(batch.id)
            self.once_cancelled.add(batch.id)
            self._withdraw(lambda one: one.owners <= self.cancelled)

    @rule(key=tenants, action=st.sampled_from(("pause", "resume", "resume", "purge", "erase")))
    def control(self, key, action):
        result = getattr(self.queue, action)(key)
        if action in ("purge", "erase"):
            self._withdraw(lambda one: one.work[0] == key and self._status(one.job_id) is None)
        if action == "pause" or (action == "erase" and not result.done):
            self.paused.add(key)
        elif action != "purge":
            self.paused.discard(key)
        if action == "purge" and key == "a":
            self.callbacks.update(filter(self._is_purged, self._callback_ids()))
        if action == "erase":  # That includes the steps of jobs that are still leased.
            for job in self.queue.jobs("leased", partition_key=key).jobs:
                del self.steps[job.id]
        if action == "erase" and key == "a":
            self.finished.update(self.batches)
            self.batches.clear()

    def _is_purged(self, job_id):
        return not (self.callbacks[job_id] or self._status(job_id))

    def _callback_ids(self):
        """Return a job id for each time that a batch has ended."""
        return [
            callback_id(batch.id, run)
            for batch in map(self.queue.find_batch, self.batches)
            for run in range(1, batch.run + bool(batch.finished_at))
        ]

    # Checks

    def _resolve(self, job_id):
        return job.id if (job := self.queue.find(job_id)) else job_id

    def _requests_of(self, job_id):
        ids = {one.job_id for one in self.requests}
        ids = {one for one in ids if self._resolve(one) == job_id}
        return [one for one in self.requests if one.job_id in ids]

    def _check_none_lost(self, requests):
        lost = [one for one in requests if one.is_open and one.deadline > self.clock.offset + 60]
        assert not lost, f"Rule 1: Requests were lost: {lost}"

    def _status(self, job_id):
        return (job := self.queue.find(job_id)) and job.status

    def _waiting(self, key):
        return sum(one.ready + one.scheduled for one in self.queue.partitions(key))

    def _waiting_jobs(self):
        pages = [self.queue.jobs(state, limit=1000) for state in ("ready", "scheduled")]
        return [job for page in pages for job in page.jobs]

    @invariant()
    def unique_jobs_do_not_pile_up(self):
        """A restored job may still be running, so it is only merged when it is about to start."""
        ids = {one.id for one in self._waiting_jobs()} - self.restored_drafts
        jobs = map(self.queue.find, ids)
        counts = Counter(
            (job.partition_key, job.kwargs["n"], job.kwargs["kind"])
            for job in jobs
            if job.kwargs.get("kind") and not job.stop_requested
        )
        assert max(counts.values(), default=0) <= 2, f"Rule 2: Jobs have piled up: {counts}"

    @invariant()
    def locks_are_passed_on(self):
        self.locks.check()

    @invariant()
    def batches_finish_after_their_work(self):
        for batch in self.queue.batches(limit=1000):
            if batch.finished_at is None or batch.id in self.finished:
                continue
            self.finished.add(batch.id)
            self.endings[batch.id, batch.run] = batch
            if batch.id in self.once_cancelled:
                continue
            own = [one for one in self.requests if batch.id in one.owners]
            states = {self._resolve(one.job_id): self._status(one.job_id) for one in own}
            counts = Counter(states.values())
            assert not counts["waiting"] + counts["running"], "Rule 4: A batch has finished early."
            if not counts[None]:  # Otherwise, a job was deleted.
                expected = (len(states), counts["completed"], counts["failed"])
                assert (batch.total, batch.completed, batch.failed) == expected, "Rule 4: counts"

    def _drain(self):
        while self.running:
            self.end(0, "complete")
        self.rates |= {"slow": None, "gone": None}
        for key in self.rates:
            self.queue.resume(key)
            self.queue.set_partition(key)
        self.paused.clear()
        for _ in range(30):
            while self._run("complete"):
                self.batches_finish_after_their_work()
            self.maintain()
            self.batches_finish_after_their_work()
            if not any(one.ready or one.scheduled or one.leased for one in self.queue.partitions()):
                return
            self.wait(110 if self.queue.depth().scheduled and not self.crashed else LEASE + 300)
        raise AssertionError(f"Jobs never end: {self.queue.partitions()}")

    def teardown(self):
        with self.stack:
            try:
                if hasattr(self, "queue") and sys.exception() is None:
                    self._drain()
                    self._check_end()
            finally:
                for attempt in self.running:
                    attempt.end()

    def _check_end(self):
        self.locks.check()
        self._check_none_lost(self.requests)
        assert self.finished >= set(self.batches), "Rule 4: A batch never ends."
        for job_id in self._callback_ids():
            calls, most = self.callbacks[job_id], 1 + self.repeatable_callbacks[job_id]
            assert 1 <= calls <= most, f"Rule 4: An ending has called back {calls} times."
        runs = Counter()
        for summary in self.summaries:
            assert summary["run"] >= runs[summary["id"]], "Rule 4: Callbacks ran out of order."
            runs[summary["id"]] = summary["run"]
            if batch := self.endings.get((summary["id"], summary["run"])):
                true = {name: getattr(batch, name) for name in batch_status.COUNTS}
                assert true.items() <= summary.items(), "Rule 4: A callback has wrong counts."
                is_ready = batch.completed == batch.total and not batch.cancel_requested_at
                assert (summary["outcome"] == "completed") == is_ready, "Rule 4: outcome"


@pytest.mark.extended
@pytest.mark.stores("sqlite", "redis", "postgres", slow=["mariadb"])
def test_features_work_together(store, make_queue, caplog):
    caplog.set_level(logging.CRITICAL, "vtrr_django")
    can_lose_data = store.name == "redis" and store.shared  # The fake store keeps no records.
    machine = type(
        "Machine", (Machine,), {"make_queue": make_queue, "can_lose_data": can_lose_data}
    )
    if settings().derandomize:
        machine = seed(store.name)(machine)  # Otherwise every store gets the same steps.
    run_state_machine_as_test(
        machine,
        settings=settings(
            max_examples=min(80, settings().max_examples),
            stateful_step_count=40,
            deadline=None,
            suppress_health_check=list(HealthCheck),
            phases=[Phase.generate],  # Shrinking would take many minutes.
        ),
    )
