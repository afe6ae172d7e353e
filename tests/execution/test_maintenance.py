"""The maintenance schedule that all processes share."""

import time
from unittest import mock

from tests.worker.fakes import PATIENCE, MemorySource, burst, tune
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.maintenance import MaintenanceThread


def test_every_queue_is_reclaimed_before_history_is_written():
    queues = mock.Mock(**{"a.config": QueueConfig(), "b.config": QueueConfig()})
    queues.a.scheduler = None
    queues.b.scheduler.tick.return_value = 5.0
    trackers = [LeaseTracker(queue, "worker", NoHooks()) for queue in (queues.a, queues.b)]
    thread = MaintenanceThread(trackers[0])
    for tracker in trackers:
        thread.add_queue(tracker, tracker.source.reclaim)

    thread.tick()

    calls = [name for name, _, _ in queues.mock_calls if "batches" not in name]
    assert calls[:5] == ["a.reclaim", "b.reclaim", "b.scheduler.tick", "a.archive", "b.archive"]


def test_a_worker_leases_only_after_its_first_reclaim(monkeypatch):
    class SlowReclaim(MemorySource):
        def reclaim(self):
            time.sleep(0.1)
            self.put()
            return 1

    tune(monkeypatch, first_reclaim_seconds=PATIENCE)
    source = SlowReclaim()
    source.task(lambda context: None)

    assert burst(source).succeeded == 1
    assert source.calls[0].found == 1
