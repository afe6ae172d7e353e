"""A ``make chaos`` scenario for ``make_fair()``: kill Celery's processes and flush its broker."""

import os
import signal
from collections import Counter
from contextlib import closing, suppress

from tests.chaos import celery_workload, workload
from tests.chaos.databases import parent_pids
from tests.chaos.run import QUEUE_SETTINGS, Run
from tests.chaos.scenarios import QUEUE
from tests.own_redis import OwnRedis
from tests.races.processes import ProcessGroup
from tests.races.waiting import until

WORKERS = 3
LEASE_SECONDS = 3
"""A lease that expired only because the machine was busy would fail a job, and so the scenario."""


class CeleryLedger:
    """What the processes recorded. An attempt is a task's name and its number of retries."""

    def __init__(self):
        self.chains = []
        self.starts = Counter()
        self.started_jobs = set()
        self.ended_jobs = set()
        self.finished = set()
        self.running = {}  # Maps a busy pool process to its worker's main process.
        self.processes = {}  # Maps an attempt to the processes that last had it.
        self.killed = {}
        self.interrupted = Counter()
        self._position = 0

    def update(self, entries):
        for entry in entries[self._position :]:
            match entry.what, *entry.words:
                case "sent", names:
                    self.chains.append(names)
                case "received", name, retries:
                    self.processes[name, retries] = [entry.pid]
                case "accepted", name, retries, pid:
                    self.processes[name, retries] = [pid, entry.pid]
                case "started", name, retries, job_id, worker:
                    self.starts[name, retries] += 1
                    self.started_jobs.add(job_id)
                    self.running[entry.pid] = worker
                case "ended", name, job_id, is_retry:
                    del self.running[entry.pid]
                    self.ended_jobs.add(job_id)
                    if not is_retry:
                        self.finished.add(name)
                case "killed", pid, role:
                    self.killed[pid] = role
                    for child, worker in [*self.running.items()]:
                        if pid in (child, worker):
                            del self.running[child]
                            self.interrupted[pid] += 1
        self._position = len(entries)

    def evaluate(self, failed, left):
        """Return the columns of the results table and a list of problems."""
        problems = [f"Jobs left in the queue: {left}."] if left else []
        failed_names, lost = {name for _, name, _, _ in failed}, []
        for names in self.chains:
            for name in names:
                if name in failed_names:
                    break  # Celery doesn't run the rest of the chain.
                if name not in self.finished:
                    lost.append(name)
        problems += [f"Task {name} neither finished nor failed." for name in lost]

        repeated = {name for (name, _), count in self.starts.items() if count > 1}
        twice = sorted(name for name in repeated if name.startswith("plain"))
        problems += [f"Task {name} started twice." for name in twice]

        unstarted = Counter()
        for job_id, name, retries, reason in failed:
            killed = [pid for pid in self.processes.get((name, retries), ()) if pid in self.killed]
            if not (killed and name.startswith("plain")):
                problems.append(f"Task {name} should not have failed. {reason}")
            elif job_id not in self.started_jobs:
                unstarted[killed[0]] += 1
        roles = Counter(self.killed[pid] for pid in unstarted.elements())
        for pid, count in unstarted.items():
            # Only a pool process without a running task can have been about to start one.
            size = celery_workload.CONCURRENCY if self.killed[pid] == "main" else 1
            if count > size - self.interrupted[pid]:
                problems.append(f"Killing process {pid} failed {count} jobs that had not started.")

        columns = {
            "Tasks": f"{sum(map(len, self.chains)):,}",
            "Lost": f"{len(lost):,}",
            "Started twice, plain / acks_late": f"{len(twice):,} / {len(repeated) - len(twice):,}",
            "Failed jobs": f"{len(failed):,}",
            "Failed after ending": f"{sum(job[0] in self.ended_jobs for job in failed):,}",
            "Failed before starting, pool / main": f"{roles['pool']:,} / {roles['main']:,}",
        }
        return columns, problems


class CeleryRun(Run):
    def execute(self, *, jobs, kills, faults):
        self.ledger, self.kills = CeleryLedger(), Counter()
        with self.scenario.setup(self.folder) as self.store, closing(OwnRedis()) as self.broker:
            queue = QUEUE_SETTINGS | {"LEASE_SECONDS": LEASE_SECONDS} | self.store.queue
            vtrr = {"QUEUES": {QUEUE: queue}}
            with closing(ProcessGroup(self.folder, vtrr, QUEUE)) as self.group:
                self.group.join(self._start(workload.prepare))
                for _ in range(WORKERS):
                    self._start_worker()
                self._apply_load(jobs, kills, faults)
                self.group.join(self._start(workload.wait_until_empty), seconds=float("inf"))
                self.group.join(self._start(celery_workload.export))
                self._update()
                [(failed, left)] = self.group.journal.said("exported")
                crashed = [worker.err for worker in self._workers.values() if not worker.running]
        columns, problems = self.ledger.evaluate(failed, left)
        row = {
            "Store": self.scenario.title,
            "Broker faults": f"{self.faults} {self.scenario.fault_name}",
            "Kills, pool / main": f"{self.kills['pool']:,} / {self.kills['main']:,}",
        }
        return row | columns, [f"A worker crashed. {output}" for output in crashed] + problems

    def _start_worker(self):
        worker = self._start(celery_workload.work, broker=self.broker.url())
        self._workers[worker.pid] = worker

    def _apply_load(self, jobs, kills, faults):
        """Inject each fault when a random number of tasks has finished."""
        rng = self.rng
        actions = [self._kill] * kills + [self._flush_broker] * faults
        rng.shuffle(actions)
        producer = self._start(
            celery_workload.produce, broker=self.broker.url(), seed=rng.random(), count=jobs
        )
        for number, action in enumerate(actions):
            count = 0.9 * jobs * (number + rng.random()) / len(actions)
            while len(self.ledger.finished) < count:
                self._wait_for_more(lambda: len(self.ledger.finished), "a finished task")
            action(rng.random())
        self.group.flag("enough")
        self.group.join(producer)

    def _kill(self, chance):
        """SIGKILL pool and main processes in turn. A kill only counts if it interrupts a task."""
        role, before = ("pool", "main")[self.kills.total() % 2], self.kills.total()
        while self.kills.total() == before:
            busy = self._wait(lambda: [*self.ledger.running.items()], "a running task")
            child, worker = busy[int(chance * len(busy))]
            pid = child if role == "pool" else worker
            dying = {pid, *(other for other, parent in parent_pids().items() if parent == pid)}
            os.kill(pid, signal.SIGKILL)
            if role == "main":
                self._workers.pop(worker).join()
                with suppress(ProcessLookupError):  # A process that was just forked can survive.
                    os.killpg(worker, signal.SIGKILL)
                self._start_worker()
            until(lambda: dying.isdisjoint(parent_pids()), "the processes to exit")
            self.group.journal.say("killed", pid, role)
            self._update()
            self.kills[role] += bool(self.ledger.interrupted[pid])

    def _flush_broker(self, chance):
        """Delete the broker's data. Every second time, also make the workers reconnect."""
        self._wait(lambda: self.ledger.running, "a running task")
        with self.broker.client() as client:
            client.flushall()
            if self.faults % 2:
                client.client_kill_filter(_type="normal")
                client.client_kill_filter(_type="pubsub")
        self.faults += 1
