"""The maintenance schedule that all processes share."""

import time
from unittest import mock

from tests.worker.fakes import MemorySource, burst
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.maintenance import MaintenanceThread


def test_every_queue_is_reclaimed_before_history_is_written():
    queues = mock.Mock(**{"a.scheduler.schedules": {}, "b.scheduler.tick.return_value": 5.0})
    sources = MemorySource("a"), MemorySource("b")
    for source in sources:
        source.maintained = getattr(queues, source.name)
        source.maintained.reclaim_and_dispatch.return_value = 0

    MaintenanceThread([LeaseTracker(source, "worker", NoHooks()) for source in sources]).tick()

    calls = [name.removesuffix("_and_dispatch") for name, _, _ in queues.mock_calls]
    assert calls[:4] == ["a.reclaim", "b.reclaim", "b.scheduler.tick", "a.archive"]
    assert "b.archive" in calls


def test_a_worker_leases_only_after_its_first_reclaim():
    class SlowReclaim(MemorySource):
        def reclaim(self):
            time.sleep(0.1)
            self.put()
            return 1

    source = SlowReclaim()
    source.task(lambda context: None)

    assert burst(source).succeeded == 1
    assert source.calls[0].found == 1
