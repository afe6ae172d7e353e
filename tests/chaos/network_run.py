"""A scenario of ``make chaos`` in which nothing is closed: freezes, silences and deployments."""

import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from urllib.parse import urlsplit

from tests.chaos import workload
from tests.chaos.ledger import Ledger
from tests.chaos.run import Run
from tests.relay import Link, Relay

LEASE_SECONDS = 6
WORKERS, THREADS, LONG_JOBS = 3, 8, 6
GRACE_SECONDS = 1.5

BOUNDS = {"queue": 10, "tenant": 2 * LEASE_SECONDS, "recovery": 25}
"""The seconds without a start in the queue and for a tenant, and until a worker works again."""


class TimedLedger(Ledger):
    """Also records the longest pauses between starts. Every tenant always has new jobs."""

    def __init__(self):
        self.longest, self.started_at = Counter(), {}
        super().__init__()

    def record(self, name, since):
        self.longest[name] = max(self.longest[name], time.monotonic() - since)

    def _started(self, line, worker_id, job_id, token):
        super()._started(line, worker_id, job_id, token)
        if (tenant := self.leases[token].partition_key) in self.started_at:
            self.record("queue", max(self.started_at.values()))
            self.record("tenant", self.started_at[tenant])
            self.started_at[tenant] = time.monotonic()


class NetworkRun(Run):
    """Each worker has its own relay. ``faults`` counts rounds, and ``kills`` deployments."""

    settings = {"LEASE_SECONDS": LEASE_SECONDS, "RECLAIM_INTERVAL": 1, "COMPLETED_RETENTION": None}
    threads = THREADS

    def execute(self, **counts):
        self.ledger, self._relays = TimedLedger(), {}
        with ExitStack() as self._stack:
            return super().execute(**counts)

    def _start_workers(self):
        url, database = self.store.queue.get("URL"), self.store.database
        port = urlsplit(url).port if url else database["PORT"]
        # The texts in the requests and the reply that lease a job, or save an outcome.
        self._leasing = (["worker-"], "tenant-") if url else (["claimed_by = '"], "")
        finishing = ["\r\nack\r\n"] if url else ["INTO vtrr_django_completedjob", "COMMIT"]
        self._finishing = finishing, ""
        if not url and "postgresql" in database["ENGINE"]:
            self._leasing = ["finish_and_lease"], '"jobs" : [['
            self._finishing = ['"kind":"ack"'], ""
        for _ in range(WORKERS):
            relay = self._stack.enter_context(Relay("127.0.0.1", port))
            if url:
                options = {"overrides": {"URL": url.replace(f":{port}", f":{relay.port}")}}
            else:
                options = {"store": replace(self.store, database=database | {"PORT": relay.port})}
            self._relays[self._start_worker(**options)] = relay
        self._wait_for_workers()

    def _apply_load(self, jobs, kills, faults):
        producer = self._start(workload.produce_evenly)
        for _ in range(faults):
            self._inject_round()
            self.faults += 1
        self.group.join(self._start(workload.enqueue_long_jobs, count=LONG_JOBS))
        self._long_jobs = set(self.group.journal.first_words("long jobs")[0])
        self._wait_for_long_jobs()
        self._interrupt_network()
        for _ in range(kills):
            self._deploy()
        self._wait_for_jobs(jobs)
        self.group.flag("enough")
        self.group.join(producer)

    def _inject_round(self):
        for fault in self.rng.sample([self._freeze, self._silence, self._drop_reply], 3):
            fault(self.rng.choice([*self._workers]))

    def _pause(self, seconds):
        end = time.monotonic() + seconds
        self._wait(lambda: time.monotonic() > end, "time to pass")

    @contextmanager
    def _still_moving(self):
        """Measure the pauses from before a fault until each tenant has continued after it."""
        self._update()
        times = self.ledger.started_at = dict.fromkeys(workload.LIMITS, time.monotonic())
        yield
        self._pause(1)  # Jobs that were already leased don't show that the queue works.
        since = time.monotonic()
        self._wait(lambda: min(times.values()) > since, "a job of each tenant")
        self.ledger.started_at = {}

    def _wait_for_recovery(self, *worker_ids):
        self._update()
        acks, since = self.ledger.acks_by_worker, time.monotonic()
        before = acks.copy()
        self._wait(
            lambda: all(acks[one] > before[one] + THREADS for one in worker_ids),
            "the workers to recover",
        )
        self.ledger.record("recovery", since)

    def _trap(self, worker_id, texts, action):
        requests, reply = texts
        sprung = self._relays[worker_id].trap(*requests, reply=reply, action=action)
        self._wait(sprung.is_set, f"a call with {texts}")

    def _freeze(self, worker_id):
        process = self._workers[worker_id]
        with self._still_moving():
            self._trap(worker_id, self._leasing, lambda link: self.group.stop(process))
            self._pause(LEASE_SECONDS)
        self.group.resume(process)
        self._wait_for_recovery(worker_id)

    def _silence(self, worker_id):
        with self._still_moving():
            self._trap(worker_id, self._leasing, lambda link: self._relays[worker_id].silence())
            self._wait_for_recovery(worker_id)

    def _drop_reply(self, worker_id):
        with self._still_moving():
            self._trap(worker_id, self._finishing, self.rng.choice([Link.cut, Link.silence]))
            self._wait_for_recovery(worker_id)

    def _interrupt_network(self):
        with ExitStack() as stack:
            for relay in self._relays.values():
                stack.enter_context(relay.down())
            self._pause(2 * LEASE_SECONDS)
        self._wait_for_recovery(*self._workers)
        self._pause(2 * LEASE_SECONDS)
        self._restarted = sum(self.ledger.runs[job_id] > 1 for job_id in self._long_jobs)

    def _wait_for_long_jobs(self):
        def running():
            tokens = [token for one in self._workers for token in self.ledger.running[one]]
            return {self.ledger.leases[token].job_id for token in tokens}

        self._wait(lambda: self._long_jobs <= running(), "all long jobs to run at once")

    def _deploy(self):
        """Start new workers, and send the old ones SIGTERM and then SIGKILL."""
        with self._still_moving():
            old, self._workers = self._workers, {}
            self._start_workers()
            for worker_id, process in old.items():
                self.group.journal.say("deployed", worker_id)
                process.terminate()
            self._pause(GRACE_SECONDS)
            for process in old.values():
                process.kill()
            self._wait_for_long_jobs()
        self.kills += 1

    def _evaluate(self, history, stats):
        ledger, longest = self.ledger, self.ledger.longest
        lost = ledger.lost(history)
        ended = history["completed"] + history["failed"]
        blamed = sum(bool(row["timeouts"]) for row in ended if row["id"] in self._long_jobs)
        problems = [f"Job {job_id} was accepted and lost." for job_id in sorted(lost)]
        problems += [
            f"The longest {name} pause was {longest[name]:.1f} s, and may be {bound} s."
            for name, bound in BOUNDS.items()
            if longest[name] > bound
        ]
        if self._restarted or blamed:
            problems.append(f"Long jobs restarted: {self._restarted}. With timeouts: {blamed}.")
        problems += ledger.problems(history, {}, stats, workload.LIMITS)
        row = {
            "Store": self.scenario.title,
            "Rounds of faults": f"{self.faults}",
            "Deployments": f"{self.kills}",
            "Accepted": f"{len(ledger.accepted):,}",
            "Lost": f"{len(lost):,}",
            "Ran more than once": f"{ledger.repeated():,}",
            "Longest pause, queue / tenant": f"{longest['queue']:.1f} / {longest['tenant']:.1f} s",
            "Slowest recovery": f"{longest['recovery']:.1f} s",
            "Long jobs restarted by the outage / with timeouts": f"{self._restarted} / {blamed}",
        }
        return row, problems
