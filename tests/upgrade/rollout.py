"""Upgrade a busy site and roll it back, in the order that docs/reference/upgrading.md gives."""

import itertools

WAVES_IN_FLIGHT = 8
JOBS_PER_STAGE = 50


class Rollout:
    """The site has one worker and one producer of each release that is currently deployed."""

    def __init__(self, site):
        self.site = site
        self.journal = site.journal
        self.workers = {}
        self.producers = {}
        self.waves = itertools.count()

    def run(self):
        self.site.join(self.site.manage("old", "migrate"))
        self.deploy("old")

        self.begin_handover("old", "upgrade")
        self.migrate("new")
        self.deploy("new")
        self.retire("old")
        self.finish_handover("new", "upgrade")

        self.begin_handover("new", "rollback")
        self.producers["old"] = self.site.start_producer("old")
        self.work()
        self.workers["old"] = self.site.start_worker("old")
        self.work()
        self.retire("new")
        last = max(self.site.old_package.glob("vtrr_django/migrations/0*.py"))
        self.migrate("new", "vtrr_django", last.stem)
        self.migrate("old")
        self.finish_handover("old", "rollback")
        self.migrate("new")  # A second attempt must be possible.

        self.site.wait(lambda: not self.unfinished(), "the remaining jobs")
        self.stop(self.workers["old"])
        jobs = self.journal.first_words("expected").count("job")
        self.site.call(self.producers["old"], "check_store", jobs)

    def deploy(self, release):
        self.workers[release] = self.site.start_worker(release)
        self.work()
        self.producers[release] = self.site.start_producer(release)
        self.work()

    def retire(self, release):
        producer = self.producers.pop(release)
        producer.stdin.close()
        self.enqueue_wave()  # The worker is stopped while it has jobs.
        self.stop(self.workers.pop(release))
        self.site.join(producer)
        self.work()

    def migrate(self, release, *arguments):
        process = self.site.manage(release, "migrate", *arguments)
        self.keep_busy_until(lambda: process.poll() is not None, f"the {release} migrate")
        self.work()

    def begin_handover(self, release, gate):
        """Leave work of every kind half done, including a job whose worker is killed."""
        worker = self.site.start_worker(release, "crashing")
        self.site.call(self.producers[release], "begin_handover", gate)
        names = ("held lock/0", "resumable", "paged", "member/5", "crash")
        halfway = {f"{gate}/{name}" for name in names}
        self.site.wait(
            lambda: halfway <= set(self.journal.first_words("waiting")),
            f"the jobs of the {gate} to begin",
        )
        ending = (f"{gate}/finished", f"{gate}/reopened/run 1")
        self.site.wait(lambda: not self.unfinished(ending), f"the first jobs of the {gate} to end")
        self.site.kill(worker)

    def finish_handover(self, release, gate):
        """Finish the work that the other release has begun."""
        self.site.call(self.producers[release], "continue_handover", gate)
        self.work()  # Jobs that missed the other release's lock would run now.
        (self.site.folder / gate).touch()
        self.site.call(self.producers[release], "reopen_batch", gate)
        worker = self.site.start_worker(release, "crashing")
        self.site.wait(lambda: not self.unfinished(gate), f"the jobs of the {gate} to finish")
        self.stop(worker)

    def work(self):
        """Keep enqueuing until each worker has run some more jobs."""
        if not self.producers:
            return
        goals = {one: jobs_run_by(self.journal, one) + JOBS_PER_STAGE for one in self.workers}
        self.keep_busy_until(
            lambda: all(jobs_run_by(self.journal, one) >= goal for one, goal in goals.items()),
            f"{' and '.join(self.workers)} workers to run jobs",
        )

    def keep_busy_until(self, condition, what):
        def poll():
            open_waves = {label.partition("/")[0] for label in self.unfinished("wave")}
            if len(open_waves) < WAVES_IN_FLIGHT:
                self.enqueue_wave()
            return condition()

        self.site.wait(poll, what)

    def enqueue_wave(self):
        number = next(self.waves)
        producers = list(self.producers.values())
        self.site.call(producers[number % len(producers)], "wave", f"wave {number}")

    def stop(self, worker):
        worker.terminate()
        self.site.join(worker)

    def unfinished(self, prefix=""):
        labels = {label for _, label in self.journal.said("expected") if label.startswith(prefix)}
        return labels - {label for _, label, _ in self.journal.said("ran")}


def jobs_run_by(journal, release):
    return sum(kind == "job" and by == release for kind, _, by in journal.said("ran"))
