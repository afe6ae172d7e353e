"""Pausing and resuming a task while several processes lease its jobs."""

import pytest

from tests.races.roles import enqueue_notes
from tests.races.waiting import until

pytestmark = pytest.mark.extended


def test_a_pause_stops_the_workers_and_each_job_runs_once_after_it(
    store, make_queue, make_process_group, size
):
    queue = make_queue(COMPLETED_RETENTION=None)
    queue.task(name="Note")(lambda self, note: None)
    group, ids = make_process_group(queue), []
    for n in (counts := (1, 5, 5)):
        group.start("consume", n=n)
    for _ in range(size(10, 300)):
        ids += enqueue_notes(queue, "a", 10)
        queue.pause_task("Note")
        paused = enqueue_notes(queue, "b", 30)
        until(lambda: queue.depth().scheduled >= 10, "the workers to begin setting jobs aside")
        # Each worker may have begun one lease before the pause.
        assert len(set(paused).intersection(group.journal.first_words("run"))) <= sum(counts)
        queue.resume_task("Note")
        ids += paused
    group.flag("drain")
    group.join(seconds=250)
    assert (sorted(group.journal.first_words("run")), store.live(queue.name)) == (sorted(ids), {})
