"""A scenario of ``make chaos`` in which ordered jobs fail and retry while workers are killed."""

import random
import time
from collections import Counter
from contextlib import closing

from tests.chaos import workload
from tests.chaos.run import QUEUE_SETTINGS, THREADS, Run
from tests.chaos.scenarios import QUEUE
from tests.races.processes import ProcessGroup
from vtrr_django.models import LockRequest

LOCKS, WORKERS, BULK = 20, 3, 5


def register_task(part):
    @part.queue.task(lock="endpoint/{name}", ordered=True, max_retries=None)
    def deliver(self, name, number):
        part.say("began", name, number)
        time.sleep(random.uniform(0, 0.02))
        retries = random.random() < 0.2
        part.say("retried" if retries else "delivered", name, number)
        if retries:
            raise self.retry(countdown=random.choice([0, 0.05]))

    return deliver


def produce(part, *, count):
    deliver = register_task(part)
    for first in range(0, count, BULK):
        for name in range(LOCKS):
            numbers = range(first, min(count, first + BULK))
            tasks = [{"args": [name, n], "priority": random.randint(-1, 1)} for n in numbers]
            deliver.queue(f"tenant {name % 4}", tasks)


def work(part):
    register_task(part)
    part.queue.worker(concurrency=THREADS, poll_interval=0.05, backoff_interval=0.2).run()


def count_requests(part):
    part.queue.source.repair_locks()
    part.say("requests", LockRequest.objects.count())


class LocksRun(Run):
    """Workers are killed at any point, including between a job's end and its lock's release."""

    # A living worker must not lose a lease, because its job could then overlap its own repeat.
    settings = QUEUE_SETTINGS | {"LEASE_SECONDS": 5}

    def execute(self, *, jobs, kills, faults):
        count = max(1, jobs // LOCKS)
        with self.scenario.setup(self.folder) as self.store:
            vtrr = {"QUEUES": {QUEUE: self.settings | self.store.queue}}
            with closing(ProcessGroup(self.folder, vtrr, QUEUE)) as self.group:
                self._run(count, kills)
                counts, problems = audit(self.group.journal.entries(), count)
        row = {
            "Store": self.scenario.title,
            "Ordered jobs": f"{count * LOCKS:,}",
            "Retries": f"{counts['retried']:,}",
            "Worker kills": f"{counts['killed']:,}",
            "Interrupted jobs": f"{counts['interrupted']:,}",
            "Overlaps": f"{counts['overlaps']:,}",
            "Out of order": f"{counts['out of order']:,}",
        }
        return row, problems

    def _run(self, count, kills):
        journal = self.group.journal
        self.group.join(self._start(workload.prepare))
        workers = [self._start(work) for _ in range(WORKERS)]
        producer = self._start(produce, count=count)
        for number in range(kills):
            due = count * LOCKS * (number + self.rng.random()) / (kills + 1)
            self._wait(lambda due=due: len(journal.said("delivered")) >= due, "more deliveries")
            self.group.kill(victim := workers.pop(0))
            journal.say("killed", victim.pid)
            workers.append(self._start(work))
        self.group.join(producer)
        self.group.join(self._start(workload.wait_until_empty), seconds=float("inf"))
        self.group.join(self._start(count_requests))

    def _update(self):
        self.group.check()


def audit(entries, count):
    """Return counts and problems. A job may run again, but only before its successor has begun."""
    counts, running, current, delivered = Counter(), {}, Counter(), {}
    for entry in entries:
        counts[entry.what] += 1
        match entry.what, *entry.words:
            case "began", name, number:
                counts["overlaps"] += name in running
                is_next = delivered.get(name) == current[name] == number - 1
                counts["out of order"] += not (is_next or number == current[name])
                running[name], current[name] = entry.pid, number
            case "retried" | "delivered", name, number:
                running.pop(name, None)
                delivered[name] = number if entry.what == "delivered" else None
            case "killed", pid:
                counts["interrupted"] += list(running.values()).count(pid)
                running = {name: own for name, own in running.items() if own != pid}
            case "requests", number:
                counts["requests left behind"] = number
    counts["unfinished locks"] = LOCKS - list(delivered.values()).count(count - 1)
    wrong = ("overlaps", "out of order", "requests left behind", "unfinished locks")
    return counts, [f"{name.capitalize()}: {counts[name]}." for name in wrong if counts[name]]
