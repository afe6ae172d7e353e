from datetime import UTC, datetime, timedelta

import pytest

from vtrr_django.queues.schedules.schedule import Schedule


class Clock:
    def __init__(self):
        self.now = datetime(2026, 6, 1, 12, 0, 10, tzinfo=UTC)

    def advance(self, **duration):
        self.now += timedelta(**duration)


@pytest.fixture
def clock(monkeypatch, settings):
    """The time that schedules see."""
    settings.TIME_ZONE, clock = "UTC", Clock()
    monkeypatch.setattr(Schedule, "now", lambda self: clock.now)
    return clock


@pytest.fixture
def queue(make_queue, clock):
    return make_queue()
