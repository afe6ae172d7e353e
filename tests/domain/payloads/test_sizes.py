from collections import deque

from tests.oversized import doubled
from vtrr_django.domain.payloads.sizes import Meter


def test_a_shared_object_is_read_once_and_counted_each_time():
    read = []
    value = doubled(12, lambda value: deque([value, value]))
    left = Meter(lambda value: read.append(value) or value).subtract([value], 100_000, 0)
    assert left == Meter().subtract([doubled(12)], 100_000, 0)
    assert len(read) == 12
