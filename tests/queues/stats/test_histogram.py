"""Histograms: what they keep of durations, and what comes back from a column."""

from __future__ import annotations

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vtrr_django.queues.stats.histogram import BOUNDS, Histogram, bucket_of

durations = st.one_of(
    st.floats(min_value=0.0, max_value=BOUNDS[-1]),
    st.sampled_from([0.0, *BOUNDS, BOUNDS[-1] * 2]),
)
many = st.lists(durations, max_size=60)
some = st.lists(durations, min_size=1, max_size=60)
shares = st.floats(min_value=0.0, max_value=1.0)


def histogram_of(seconds: list[float]) -> Histogram:
    histogram = Histogram()
    for one in seconds:
        histogram.add(one)
    return histogram


@pytest.mark.extended
@given(some, shares)
def test_a_quantile_lies_in_the_bucket_of_the_exact_one(seconds, q):
    exact = sorted(seconds)[max(0, math.ceil(q * len(seconds)) - 1)]
    found = histogram_of(seconds).quantile(q)
    assert found is not None
    bucket = bucket_of(exact)
    lower = BOUNDS[bucket - 1] if bucket else 0.0
    assert lower <= found <= (BOUNDS[bucket] if bucket < len(BOUNDS) else sum(seconds))


@given(st.lists(st.floats(min_value=0.0, max_value=BOUNDS[-1]), min_size=1, max_size=60))
def test_the_quantiles_add_up_to_the_sum(seconds):
    histogram, count = histogram_of(seconds), len(seconds)
    estimates = [histogram.quantile((rank + 0.5) / count) or 0.0 for rank in range(count)]
    assert sum(estimates) == pytest.approx(sum(seconds), abs=1e-6)


@given(some, shares, shares)
def test_quantiles_grow_with_their_share(seconds, a, b):
    histogram = histogram_of(seconds)
    low, high = histogram.quantile(min(a, b)), histogram.quantile(max(a, b))
    assert low is not None
    assert high is not None
    assert low <= high


@pytest.mark.parametrize(
    ("seconds", "q", "expected"),
    [
        ([], 0.5, None),
        ([0.005] * 4, 1.0, 0.005),
        ([0.005] * 4, 0.5, 0.005),
        ([0.0012] * 30, 0.5, 0.0012),
        ([0.02, 0.02], 1.0, 0.02),
        ([0.011, 0.019], 0.5, 0.015),
        ([0.011, 0.019], 0.75, 0.0175),
        ([25.0], 0.95, 25.0),
        ([0.015] * 9 + [40.0], 0.45, 0.015),  # An outlier doesn't move the median.
        ([1e9], 0.5, 1e9),
        ([-3.0], 1.0, 0.0),
    ],
)
def test_quantile_of(seconds, q, expected):
    assert histogram_of(seconds).quantile(q) == pytest.approx(expected, abs=1e-5)


@given(many)
def test_what_was_dumped_comes_back(seconds):
    histogram = histogram_of(seconds)
    loaded = Histogram.load(histogram.dump())
    assert loaded.counts == histogram.counts
    assert loaded.total == round(histogram.total, 6)
    assert Histogram.load(loaded.dump()) == loaded


@given(many, many)
def test_a_merge_holds_what_both_held(a, b):
    both = histogram_of(a + b)
    merged, from_text = histogram_of(a), histogram_of(a)
    merged.merge(histogram_of(b))
    from_text.merge_dump(histogram_of(b).dump())
    for one in (merged, from_text):
        assert one.counts == both.counts
        assert one.total == pytest.approx(both.total, abs=1e-6)
        assert one.count == len(a) + len(b)
        assert bool(one) == bool(a + b)


def test_a_large_sum_still_grows_when_little_is_added_each_time():
    """As that of a queue that has run for years, to which ten seconds of work are added."""
    text = Histogram([10_000_000], 123_456_789.0).dump()
    for _ in range(100):
        histogram = Histogram.load(text)
        histogram.merge(histogram_of([0.03]))
        text = histogram.dump()
    assert Histogram.load(text).total == pytest.approx(123_456_792.0, abs=1e-4)


def test_a_text_is_short():
    assert Histogram().dump() == ""
    assert histogram_of([0.1, 0.1, 0.2]).dump() == "0.4 0,0,0,0,0,2,1"
