"""The network scenario behind PgBouncer, which is also paused while jobs write."""

from tests.chaos import workload
from tests.chaos.network_run import NetworkRun

PAUSE_SECONDS, WRITERS = 14, 4


class PoolerRun(NetworkRun):
    def _inject_round(self):
        super()._inject_round()
        flag, said = f"paused-{self.faults}", self.group.journal.first_words

        def during_pause():
            self.group.flag(flag)
            self._pause(PAUSE_SECONDS)

        self.group.join(self._start(workload.enqueue_writers, count=WRITERS, flag=flag))
        ids = set(said("writers")[-1])
        self._wait(lambda: ids <= {*said("connected")}, "the writers to connect")
        self.store.disrupt(during_pause)
        self._wait_for_recovery(*self._workers)
        self.group.join(self._start(workload.count_writes, ids=ids))

    def _evaluate(self, history, stats):
        row, problems = super()._evaluate(history, stats)
        journal = self.group.journal
        problems += [
            f"A job's query failed: {error}" for error in journal.first_words("query failed")
        ]
        problems += [
            f"Job {job_id} wrote {count} rows instead of one."
            for job_id, count in journal.said("writes")
            if count != 1
        ]
        if self.ledger.rejected:
            problems.append(f"Enqueues that failed instead of waiting: {self.ledger.rejected}.")
        return row, problems
