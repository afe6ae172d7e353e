"""A ``make chaos`` scenario for the setup of the guide "Redis and Celery"."""

import itertools
import os
import signal
import time
from contextlib import ExitStack, closing, contextmanager
from functools import partial

from tests.chaos import guide_workload
from tests.chaos.databases import parent_pids
from tests.chaos.guide_atomic_ledger import (
    AFTER_COMMIT,
    KEY,
    KILL,
    KILL_POINTS,
    KINDS,
    LOSSES,
    SNAPSHOT,
    AtomicLedger,
)
from tests.chaos.guide_ledger import DATABASE_OUTAGE, GuideLedger
from tests.chaos.guide_losses import Losses
from tests.chaos.guide_site import Site, build_project
from tests.chaos.guide_users import BACKLOG, AtomicUploader, Uploader
from tests.chaos.run import Run
from tests.own_redis import OwnRedis
from tests.races.journal import Journal
from tests.races.waiting import WAIT_TIMEOUT

WORKERS = 2
RESTART_SECONDS = 5

FREEZE_SECONDS = 12
"""This is more than twice the guide's socket timeout."""

ATOMIC_UPLOADS_PER_JOB = 2
RANDOM_WEB_KILLS = 6
UPLOADS_PER_ROUND = 500
LOSS_ROUND = (*LOSSES, KEY, KEY)
FEW_LOSSES = (KILL, SNAPSHOT)
"""A run with less than one round only has these, because each loss stops the jobs for a while."""

RECOVERY_JOBS = 5
"""A worker has recovered after this many jobs, which is more than it had running or prefetched."""

KOMBU_CRASH = "'NoneType' object has no attribute 'hostname'"
"""Celery's main process can exit with this if the broker dies before a message is acknowledged."""

HISTORY_INTERVAL = 300
"""The history is read after this many jobs, because by default it only keeps the last 1,000."""


class GuideRun(Run):
    """``faults`` counts rounds of the outages, and ``kills`` counts the workers' faults."""

    def execute(self, *, jobs, kills, faults):
        outages = [self._stop_database, self._restart_redis, self._restart_broker]
        worker_faults = [
            self._kill_pool_process,
            self._kill_worker,
            self._deploy_with_warm_shutdown,
            self._deploy_with_cold_shutdown,
        ]
        steps = [*outages * faults, *itertools.islice(itertools.cycle(worker_faults), kills)]

        self.ledger, self.deployments = GuideLedger(), 0
        self.atomic_ledger = AtomicLedger()
        with ExitStack() as stack:
            self._start_site(stack)
            for step in steps:
                self._wait(lambda: len(self.ledger.waiting) >= BACKLOG / 2, "a backlog")
                step()
                self._wait_for_every_worker()
                self._wait_for_more(lambda: self.ledger.uploads["accepted"], "an accepted upload")
                self._call(guide_workload.export_history)
            (self.folder / guide_workload.FAST_FLAG).touch()
            while (accepted := len(self.ledger.accepted)) < jobs:
                self._wait_for_jobs(min(jobs, accepted + HISTORY_INTERVAL))
                self._call(guide_workload.export_history)
            self.uploader.close()
            self._upload_in_transactions(stack, jobs * ATOMIC_UPLOADS_PER_JOB)
            self._call(guide_workload.export_when_empty, seconds=float("inf"))
            [(rows, committed, left)] = self.journal.said("exported")
        columns, problems = self.ledger.evaluate(rows, left)
        atomic_columns, atomic_problems = self.atomic_ledger.evaluate({*committed})
        row = {
            "Setup": self.scenario.title,
            "Outages": f"{self.faults}",
            "Kills / deployments": f"{self.kills} / {self.deployments}",
        }
        return row | columns | atomic_columns, problems + atomic_problems

    def _start_site(self, stack):
        self.store = stack.enter_context(self.scenario.setup(self.folder))
        self.redis = stack.enter_context(closing(OwnRedis()))
        self.broker = stack.enter_context(closing(OwnRedis()))
        self.journal = stack.enter_context(closing(Journal(self.folder / "journal")))
        servers = self.store.database, self.redis, self.broker
        project = build_project(self.folder, *servers, self.scenario.lease_seconds)
        self.site = stack.enter_context(closing(Site(project, self.journal)))
        ended = self.site.start_function(guide_workload.create_users).end()
        assert ended.status == 0, ended.err
        self.web_server, self.url = self.site.start_web_server()
        for _ in range(WORKERS):
            self._start_worker()
        uploader = Uploader(self.url, self.journal, lambda: len(self.ledger.waiting), self.seed)
        self.uploader = stack.enter_context(closing(uploader))
        self._wait_for_every_worker()

    def _start_worker(self):
        worker = self.site.start_worker()
        self._workers[worker.pid] = worker

    def _update(self):
        """Every wait calls this, so it also keeps cron running."""
        self.uploader.check()
        for pid, worker in [*self._workers.items()]:
            if not worker.running and KOMBU_CRASH in worker.err:
                self._replace_worker(pid, signal.SIGKILL)  # The guide's service restarts it too.
        for process in (self.web_server, *self._workers.values()):
            assert process.running, f"A process exited by itself. {process.err[-3000:]}"
        self.site.tick_cron()
        entries = self.journal.entries()
        self.ledger.update(entries)
        self.atomic_ledger.update(entries)

    def _call(self, function, seconds=WAIT_TIMEOUT):
        process = self.site.start_function(function)
        self._wait(lambda: not process.running, function.__name__, seconds)
        assert process.exitcode == 0, process.err
        self._update()

    def _sleep(self, seconds):
        end = time.monotonic() + seconds
        self._wait(lambda: time.monotonic() >= end, "the outage to end", float("inf"))

    def _wait_for_every_worker(self):
        self._update()
        ended, before = self.ledger.ended_by_worker, self.ledger.ended_by_worker.copy()
        self._wait(
            lambda: all(ended[pid] >= before[pid] + RECOVERY_JOBS for pid in self._workers),
            "every worker to run jobs",
        )

    def _begin_fault(self, name):
        """Wait until a job starts, record the fault, and return that job's attempt."""
        self._wait_for_more(lambda: len(self.ledger.attempts), "a job to start")
        self.journal.say("fault", name, time.time())
        return self.ledger.attempts[-1]

    @contextmanager
    def _outage(self, name):
        self._begin_fault(name)
        with self._record_outage():
            yield

    @contextmanager
    def _record_outage(self):
        self.journal.say("outage began", time.time())
        yield
        self.journal.say("outage ended", time.time())
        self.faults += 1

    def _stop_database(self):
        with self._outage(DATABASE_OUTAGE):
            self.store.disrupt(lambda: self._sleep(self.scenario.outage_seconds))

    def _restart_redis(self):
        with self._outage("Redis restart"):
            self.redis.kill()
            self._wait_for_more(self.ledger.uploads.total, "an upload")
            self._sleep(RESTART_SECONDS)
            self.redis.start()

    def _restart_broker(self):
        with ExitStack() as stack:
            with self._outage("broker restart"):
                self.broker.kill()
                self._wait_for_more(self.ledger.uploads.total, "an upload")
                self._sleep(RESTART_SECONDS)
                # Pause the uploads, whose new triggers would hide the loss of the old ones.
                stack.enter_context(self.uploader.lock)
                self.broker.start()
            self._wait_for_every_worker()

    def _interrupt_job(self, name, interrupt):
        """Call ``interrupt(attempt)`` for new attempts, until one of them doesn't end."""
        for _ in range(10):
            attempt = self._begin_fault(name)
            interrupt(attempt)
            self._wait(lambda: attempt.pid not in parent_pids(), "the pool process to exit")
            self._update()
            if not attempt.ended:
                return
        raise AssertionError(f"This fault never interrupted a job: {name}.")

    def _replace_worker(self, pid, signal_number):
        worker = self._workers.pop(pid)
        try:
            if signal_number != signal.SIGKILL:
                worker.signal(signal_number)
                self._wait(lambda: not worker.running, "the worker to shut down")
        finally:
            self.site.stop_worker(worker)
        self._start_worker()

    def _kill_pool_process(self):
        self._interrupt_job("killed process", lambda attempt: os.kill(attempt.pid, signal.SIGKILL))
        self.kills += 1

    def _kill_worker(self):
        self._interrupt_job(
            "killed worker", lambda attempt: self._replace_worker(attempt.worker, signal.SIGKILL)
        )
        self.kills += 1

    def _deploy_with_warm_shutdown(self):
        attempt = self._begin_fault("warm shutdown")
        self._replace_worker(attempt.worker, signal.SIGTERM)
        self._update()
        assert attempt.ended, f"A warm shutdown interrupted job {attempt.job_id}."
        self.deployments += 1

    def _deploy_with_cold_shutdown(self):
        self._interrupt_job(
            "cold shutdown", lambda attempt: self._replace_worker(attempt.worker, signal.SIGQUIT)
        )
        self.deployments += 1

    def _upload_in_transactions(self, stack, count):
        """Spread the faults of Redis and the web processes over at least ``count`` uploads."""
        redis, ledger = self.redis, self.atomic_ledger
        losses, rounds = Losses(self, stack, self._wait, self._update), count // UPLOADS_PER_ROUND
        kills = [*itertools.product(KINDS, KILL_POINTS)] * max(1, rounds // 2)
        steps = [
            *(partial(self._kill_web_process, kind, point) for kind, point in kills),
            *[self._kill_web_process_at_random] * RANDOM_WEB_KILLS,
            partial(self._interrupt_redis, "freeze", redis.freeze, redis.thaw, FREEZE_SECONDS),
            *(partial(losses.inject, name) for name in LOSS_ROUND * rounds or FEW_LOSSES),
        ]
        self.rng.shuffle(steps)
        # These jobs would soon push the earlier ones out of the history.
        self.site.start_function(guide_workload.keep_exporting_history)
        uploader = AtomicUploader(self.url, self.journal, lambda: len(ledger.waiting), self.seed)
        self.uploader = stack.enter_context(closing(uploader))
        users = {*guide_workload.USERS}
        self._wait(lambda: {one.user for one in ledger.uploads.values()} == users, "the logins")
        for step in steps:
            self._wait_for_answers(ledger.answers + count // (2 * len(steps)))
            step()
        self._wait_for_answers(count)
        self.uploader.close()

    def _wait_for_answers(self, count):
        while self.atomic_ledger.answers < count:
            self._wait_for_more(lambda: self.atomic_ledger.answers, "an upload")

    def _kill_web_process(self, kind, point):
        kills, before = self.atomic_ledger.kills, self.atomic_ledger.kills[point]
        self.uploader.request_kill(kind, point)
        self._wait(lambda: kills[point] > before, f"a web process to be killed {point}")

    def _kill_web_process_at_random(self):
        """Kill the process that has received the latest upload. Gunicorn replaces it."""
        ledger = self.atomic_ledger
        self._wait(
            lambda: parent_pids().get(ledger.last_web_pid) == self.web_server.pid, "a web process"
        )
        os.kill(ledger.last_web_pid, signal.SIGKILL)
        self.journal.say("web killed at random", ledger.last_web_pid)

    def kill_redis(self):
        self._interrupt_redis(KILL, self.redis.kill, self.redis.start, RESTART_SECONDS)

    def _interrupt_redis(self, name, begin, end, seconds):
        with self._record_outage():
            begin()
            self.journal.say("redis outage", name)
            self.uploader.request_kill(self.rng.choice(KINDS), AFTER_COMMIT)
            self._sleep(seconds)
            self.journal.say("redis outage", None)
            end()
