"""The forms of a ``Retry-After`` header."""

import time
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from vtrr_django.queues.limits import throttles

NOW = datetime(2026, 1, 7, 12, tzinfo=UTC).timestamp()


@pytest.mark.skipif(not hasattr(time, "tzset"), reason="Requires changing the local time zone.")
@pytest.mark.parametrize(
    "header",
    [
        "Wed Jan  7 12:02:00 2026",
        "Wed, 07 Jan 2026 12:02:00 -0000",
        "Jan 7, 2026 13:02:00 +0100",
        "120, 120",
        "30,120, 60",
        "soon, 120,",
        "Wed, 07 Jan 2026 12:01:00 GMT, Wednesday, 07-Jan-26 12:02:00 GMT",
        "30, Wed Jan  7 12:02:00 2026",
        "Wed, 07 Jan 2026 12:01:00 GMT, 120",
    ],
)
def test_dates_are_in_utc_and_the_longest_value_applies(settings, monkeypatch, header):
    settings.TIME_ZONE = "America/Chicago"
    monkeypatch.setattr(throttles, "time", SimpleNamespace(time=lambda: NOW))
    assert throttles.check_throttle(header) == 120
