"""One scenario of ``make chaos``: apply load, inject faults, drain the queue, check the ledger."""

import itertools
import random
import time
from contextlib import closing

from tests.chaos import workload
from tests.chaos.ledger import Ledger
from tests.chaos.scenarios import QUEUE
from tests.races.processes import ProcessGroup
from tests.races.waiting import WAIT_TIMEOUT, until

JOBS_PER_SECOND = 300
MAX_LAG = 200
"""Producers slow down while the kills are this many jobs behind schedule."""

UNSENT_JOBS = 50
"""An outage lasts for this many jobs if the store accepts them. That is more than are under way."""

PRODUCERS = 2
KILLABLE_WORKERS = 3
THREADS = 3
SURVIVOR = "survivor"
"""The worker that is never killed. New workers would hide a failure to reconnect."""

QUEUE_SETTINGS = {
    "LEASE_SECONDS": workload.LEASE_SECONDS,
    "RECLAIM_INTERVAL": 1,
    "MAX_TIMEOUTS": None,  # By default, a job fails if its worker is killed five times.
    "COMPLETED_RETENTION": None,
}


class Run:
    settings, threads = QUEUE_SETTINGS, THREADS

    def __init__(self, scenario, folder, seed):
        self.scenario = scenario
        self.folder = folder
        self.seed = seed
        self.rng = random.Random(seed)
        self.ledger = Ledger()
        self.kills = self.faults = 0
        self._workers = {}
        self._killable = []
        self._numbers = itertools.count()

    def execute(self, *, jobs, kills, faults):
        """Run the scenario. Return its row of the results table and a list of problems."""
        with self.scenario.setup(self.folder) as self.store:
            vtrr = {"QUEUES": {QUEUE: self.settings | self.store.queue}}
            with closing(ProcessGroup(self.folder, vtrr, QUEUE)) as self.group:
                self.group.join(self._start(workload.prepare))
                self._start_workers()
                self._apply_load(jobs, kills, faults)
                self._drain()
                self.group.join(self._start(workload.export))
                self._update()
                [(history, stats)] = self.group.journal.said("exported")
        return self._evaluate(history, stats)

    def _start(self, function, store=None, **options):
        store = store or self.store
        return self.group.start(
            "tests.chaos.workload:main",
            function=function,
            database=store.database,
            caches=store.caches,
            **options,
        )

    def _start_worker(self, worker_id=None, **options):
        worker_id = worker_id or f"worker-{next(self._numbers)}"
        self._workers[worker_id] = self._start(
            workload.work, worker_id=worker_id, concurrency=self.threads, **options
        )
        return worker_id

    def _start_workers(self):
        self._start_worker(SURVIVOR)
        self._killable = [self._start_worker() for _ in range(KILLABLE_WORKERS)]
        self._start_worker(
            "overrunning", overrun=True, overrides={"HEARTBEAT": False, "PREFETCH": 1}
        )

    def _update(self):
        self.group.check()
        self.ledger.update(self.group.journal.entries())

    def _wait(self, condition, what, seconds=WAIT_TIMEOUT):
        def check():
            self._update()
            return condition()

        return until(check, what, seconds)

    def _wait_for_more(self, count, what):
        self._update()
        before = count()
        self._wait(lambda: count() > before, what)

    def _wait_for_jobs(self, count):
        self._update()
        while len(self.ledger.accepted) < count:
            self._wait_for_more(lambda: len(self.ledger.accepted), "an accepted job")

    def _apply_load(self, jobs, kills, faults):
        """Inject each fault at a random job count. The load continues until all are done."""
        rng = self.rng
        schedule = [
            (jobs * (number + rng.uniform(0.1, 0.9)) / count, action, rng.random())
            for action, count in [(self._kill_worker, kills), (self._disrupt_store, faults)]
            for number in range(count)
        ]
        producers = [
            self._start(workload.produce, seed=rng.random(), rate=JOBS_PER_SECOND / PRODUCERS)
            for _ in range(PRODUCERS)
        ]
        for job_count, action, chance in sorted(schedule, key=lambda step: step[0]):
            self._wait_for_jobs(job_count)
            if action == self._kill_worker and len(self.ledger.accepted) > job_count + MAX_LAG:
                self.group.flag("slow")
            action(chance)
            self.group.clear_flag("slow")
        self._wait_for_jobs(jobs)
        self._wait(lambda: self.ledger.stale_contested, "a stale ack of a running job")
        self.group.flag("enough")
        self.group.join(*producers)

    def _kill_worker(self, chance):
        """SIGKILL a worker in the middle of a job, and replace it."""
        running, before = self.ledger.running, self.kills
        while self.kills == before:
            busy = self._wait(lambda: [*filter(running.get, self._killable)], "a running job")
            worker_id = busy[int(chance * len(busy))]
            # Stopping it first keeps the job from finishing between the check and the kill.
            self.group.stop(self._workers[worker_id])
            self._update()
            if not running[worker_id]:
                self.group.resume(self._workers[worker_id])
                continue
            self.group.kill(self._workers.pop(worker_id))
            self.group.journal.say("killed", worker_id)
            self._killable[self._killable.index(worker_id)] = self._start_worker()
            self._update()
            self.kills += bool(running[worker_id])

    def _disrupt_store(self, chance):
        ledger = self.ledger

        def outage():
            if self.store.rejects_jobs:
                self._wait_for_more(lambda: ledger.rejected, "a rejected enqueue")
            else:
                self._wait_for_jobs(len(ledger.accepted) + UNSENT_JOBS)
            time.sleep(chance * workload.LEASE_SECONDS)

        self._wait(
            lambda: ledger.running[SURVIVOR] and ledger.accepted - ledger.runs.keys(),
            "both running and waiting jobs",
        )
        self.group.journal.say("fault began", time.time())
        self.store.disrupt(outage)
        self.group.journal.say("fault ended", time.time())
        self.faults += 1
        self._wait_for_more(lambda: len(ledger.accepted), "the producers to recover")
        self._wait_for_more(lambda: ledger.acks_by_worker[SURVIVOR], "the worker to recover")

    def _wait_for_workers(self):
        self._wait(
            lambda: self._workers.keys() <= {*self.group.journal.first_words("begun")},
            "the workers to install their signal handlers",
        )

    def _drain(self):
        self.group.join(self._start(workload.wait_until_empty), seconds=float("inf"))
        self._wait_for_workers()
        for process in self._workers.values():
            process.terminate()
        self.group.join(*self._workers.values())
        codes = {worker_id: process.exitcode for worker_id, process in self._workers.items()}
        assert not any(codes.values()), f"A worker crashed. Exit codes: {codes}"

    def _evaluate(self, history, stats):
        ledger = self.ledger
        lost = ledger.lost(history)
        reached, exceeded = ledger.limit_counts(workload.LIMITS)
        problems = [f"Job {job_id} was accepted and lost." for job_id in sorted(lost)]
        if not reached:
            problems.append("No tenant reached its limit, so limits were not tested.")
        if self.scenario.keeps_leases:
            if ledger.stale_accepted:
                problems.append(f"Stale acks accepted: {ledger.stale_accepted}.")
            problems += ledger.problems(history, {}, stats, workload.LIMITS)
        row = {
            "Store": self.scenario.title,
            "Store faults": f"{self.faults} {self.scenario.fault_name}",
            "Worker kills": f"{self.kills:,}",
            "Accepted": f"{len(ledger.accepted):,}",
            "Rejected": f"{ledger.rejected:,}",
            "Lost": f"{len(lost):,}",
            "Ran more than once": f"{ledger.repeated():,}",
            "Stale acks tried / accepted": f"{ledger.stale_tried:,} / {ledger.stale_accepted:,}",
            "Limit reached / exceeded": f"{reached:,} / {exceeded:,}",
        }
        return row, problems
