"""Workers that die, or stand still, in the middle of a job: it runs again, one result counts."""

from __future__ import annotations

from typing import Any

import pytest

from tests.contract.stores import Store
from tests.races.processes import ProcessGroup
from tests.races.roles import Note
from tests.races.threads import Background
from tests.races.waiting import until
from vtrr_django import Queue

LEASE = 60.0
"""Long: what runs out here does so because the test says so, not because a machine is slow."""


def _stop_at_rest(group: ProcessGroup, process: Any, store: Store, queue: Queue) -> None:
    """Stop a process that runs a job of partition "a" while its upkeep holds no lock."""

    def touch_everything() -> None:
        queue.resume()
        queue.pause("a")
        queue.resume("a")
        store.advance(queue.name, 0)

    def stopped() -> bool:
        group.stop(process)
        probe = Background(touch_everything)
        unlocked = probe.finishes_within(2)
        if not unlocked:
            group.resume(process)
        probe.result()
        return unlocked

    until(stopped, "the process to be at rest")


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb", "redis"])
def test_the_job_of_a_killed_worker_runs_again_by_itself(store, make_queue, make_process_group):
    queue = make_queue(LEASE_SECONDS=2, RECLAIM_INTERVAL=0.1)
    group = make_process_group(queue)
    job_id = queue.publish(Note(), partition_key="a")
    victim = group.start("work")
    group.heard("run")
    expiry = store.live(queue.name)[job_id]["lease_expires_at"]
    until(
        lambda: store.live(queue.name)[job_id]["lease_expires_at"] > expiry,
        "the lease to be renewed",
    )
    group.kill(victim)
    store.advance(queue.name, 3)
    heir = group.start("work")
    assert [pid for _, pid in group.heard("run", 2)] == [victim.pid, heir.pid]
    group.flag("finish")
    until(lambda: not store.live(queue.name), "the job to end")
    (row,) = store.history(queue.name)["completed"]
    assert (row["id"], row["timeouts"], row["delivery_count"]) == (job_id, 1, 0)
    assert f":{heir.pid}:" in row["worker_id"]
    heir.terminate()
    group.join(heir)
    assert heir.exitcode == 0


@pytest.mark.extended
@pytest.mark.stores("postgres", "redis", slow=["sqlite", "mariadb"])
def test_the_result_of_a_suspended_worker_is_dropped(store, make_queue, make_process_group):
    queue = make_queue(LEASE_SECONDS=LEASE)
    group = make_process_group(queue)
    job_id = queue.publish(Note(), partition_key="a")
    sleeper = group.start("work", max_jobs=1)
    group.heard("run")
    _stop_at_rest(group, sleeper, store, queue)
    store.advance(queue.name, LEASE + 3600)  # A recent expiry would get a grace period.
    heir = group.start("work", max_jobs=1)
    group.heard("run", 2)
    group.flag("finish")
    until(lambda: not store.live(queue.name), "the job to end")
    group.resume(sleeper)
    group.join()
    summaries = {
        entry.pid: entry.words for entry in group.journal.entries() if entry.what == "summary"
    }
    assert summaries == {sleeper.pid: (1, 0, 1), heir.pid: (1, 1, 0)}  # jobs, succeeded, lost
    (row,) = store.history(queue.name)["completed"]
    assert (row["id"], row["timeouts"]) == (job_id, 1)
    assert f":{heir.pid}:" in row["worker_id"]
