"""A scenario of ``make chaos`` in which one long job resumes after deployments, and after kills."""

import time
from collections import Counter
from contextlib import closing

from tests.chaos import workload
from tests.chaos.run import Run
from tests.chaos.scenarios import QUEUE
from tests.races.processes import ProcessGroup

ITEM_SECONDS, ITEMS_PER_STEP = 0.003, 1000
MAX_REPEATED_SECONDS = 1.0


def register_task(part):
    @part.queue.task
    def long_job(self, count):
        self.step("first", part.say, "step", "first")
        for item in self.iterate("items", range(count)):
            if item % ITEMS_PER_STEP == 0:
                self.step("paid", part.say, "step", item)
                part.say("saved", item)
            # On a busy machine, the job must still be running for the last fault.
            time.sleep(0.2 if item > count - 50 and not part.sees("enough") else ITEM_SECONDS)
            part.say("item", item, time.monotonic())

    return long_job


def enqueue(part, *, count):
    register_task(part).enqueue(count, partition_key="a")


def work(part):
    register_task(part)
    worker = part.queue.worker(poll_interval=0.05, backoff_interval=0.05)
    worker.install_signal_handlers()
    worker.run()


class ResumeRun(Run):
    """``jobs`` counts the items. ``MAX_TIMEOUTS`` has its default, far below the kills."""

    settings = {"LEASE_SECONDS": 1, "RECLAIM_INTERVAL": 1}

    def execute(self, *, jobs, kills, faults):
        with self.scenario.setup(self.folder) as self.store:
            deployed, problems = self._run("deployments", jobs, kills)
            killed, more = self._run("kills", jobs, kills)
        problems += more
        if deployed["items"]:
            problems.append(f"Deployments repeated {deployed['items']} items.")
        if killed["seconds"] > MAX_REPEATED_SECONDS:
            problems.append(f"A kill repeated {killed['seconds']:.1f} s of items.")
        row = {
            "Store": self.scenario.title,
            "Items": f"{jobs:,}",
            "Deployments / kills": f"{deployed['faults']} / {killed['faults']}",
            "Skipped items": f"{deployed['skipped']} / {killed['skipped']}",
            "Repeated items": f"{deployed['items']:,} / {killed['items']:,}",
            "Repeated saved steps": f"{deployed['steps']} / {killed['steps']}",
            "Most work repeated by one kill": f"{killed['seconds']:.2f} s",
        }
        return row, problems

    def _run(self, kind, count, faults):
        """Run the job once. Return its counts and a list of problems."""
        (folder := self.folder / kind).mkdir()
        vtrr = {"QUEUES": {QUEUE: self.settings | self.store.queue}}
        with closing(ProcessGroup(folder, vtrr, QUEUE)) as self.group:
            self.group.join(self._start(workload.prepare))
            self.group.join(self._start(enqueue, count=count))
            worker = self._start(work)
            for number in range(faults):
                part = (number + self.rng.uniform(0.4, 1)) / (faults + 1)
                self._wait_for_item(worker, int(count * part))
                old, worker = worker, self._start(work)
                if kind == "kills":
                    self.group.kill(old)
                else:
                    old.terminate()
                    self.group.join(old)
            self.group.flag("enough")
            self._wait_for_item(worker, count - 1)
            self.group.join(self._start(workload.wait_until_empty))
            worker.terminate()
            self.group.join(worker)
            self.group.join(self._start(workload.export))
            [(history, _)] = self.group.journal.said("exported")
            counts = _count(self.group.journal.entries(), count)
        problems = [f"The job failed: {row['reason']}" for row in history["failed"]]
        if counts["skipped"] or counts["steps"] or counts["faults"] != faults:
            problems.append(f"With {kind}: {counts}")
        return counts, problems

    def _wait_for_item(self, worker, item):
        """Wait until a worker has run this item, or a later one."""
        journal = self.group.journal

        def has_run():
            new = [one for one in journal.entries()[-5:] if one.what == "item"]
            return any(one.pid == worker.pid and one.words[0] >= item for one in new)

        self._wait(has_run, f"item {item}")

    def _update(self):
        self.group.check()


def _count(entries, count):
    """Count what was skipped and repeated. A step is saved once it has returned."""
    counts, ran_at, saved, pids = Counter(), {}, set(), set()
    last_at = 0.0
    for entry in entries:
        if entry.what == "saved":
            saved |= {entry.words[0], "first"}
        elif entry.what == "step":
            counts["steps"] += entry.words[0] in saved
        elif entry.what == "item":
            item, at = entry.words
            if item in ran_at:
                counts["items"] += 1
                if entry.pid not in pids:
                    counts["seconds"] = max(counts["seconds"], last_at - ran_at[item])
            ran_at[item] = last_at = at
            pids.add(entry.pid)
    counts["skipped"], counts["faults"] = count - len(ran_at), len(pids) - 1
    return counts
