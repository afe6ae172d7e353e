import dataclasses
import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.errors import invalid
from vtrr_django.domain.settings.retry import BACKOFFS, RetryPolicy
from vtrr_django.domain.values import MAX_DELAY
from vtrr_django.exceptions import ConfigurationError

delays = st.floats(0, MAX_DELAY) | st.integers(0, MAX_DELAY)
policies = st.builds(
    RetryPolicy,
    max_retries=st.none() | st.integers(0, 100),
    backoff=st.sampled_from(BACKOFFS),
    base_delay=delays,
    max_delay=delays,
    jitter=st.booleans(),
)


def test_the_defaults_are_the_documented_ones():
    assert dataclasses.asdict(RetryPolicy()) == {
        "max_retries": 3,
        "backoff": "exponential",
        "base_delay": 5.0,
        "max_delay": 300.0,
        "jitter": True,
    }


@pytest.mark.parametrize(
    ("backoff", "expected"),
    [
        ("exponential", [5, 10, 20, 40, 80, 100, 100]),
        ("linear", [5, 10, 15, 20, 25, 30, 35]),
        ("constant", [5, 5, 5, 5, 5, 5, 5]),
    ],
)
def test_delays_without_jitter(backoff, expected):
    policy = RetryPolicy(backoff=backoff, base_delay=5, max_delay=100, jitter=False)
    assert [policy.delay(attempt) for attempt in range(7)] == expected


@pytest.mark.parametrize("backoff", BACKOFFS)
def test_full_jitter_goes_from_zero_to_the_whole_delay(backoff):
    policy = RetryPolicy(backoff=backoff)
    whole = RetryPolicy(backoff=backoff, jitter=False).delay(2)
    assert [policy.delay(2, random=lambda x=x: x) for x in (0.0, 0.25, 0.5)] == [
        0.0,
        whole / 4,
        whole / 2,
    ]


def test_jitter_draws_anew_each_time():
    assert len({RetryPolicy().delay(3) for _ in range(20)}) > 1


@pytest.mark.parametrize("base", [5e-324, 1e-9, 5.0, 300.0, 1e6])
@pytest.mark.parametrize("backoff", ["exponential", "linear"])
def test_a_very_late_attempt_waits_for_the_cap(backoff, base):
    policy = RetryPolicy(max_retries=None, backoff=backoff, base_delay=base, jitter=False)
    attempt = 5_000 if backoff == "exponential" else 2**31 - 1
    expected = min(300.0, base * 2**31) if backoff == "linear" else 300.0
    assert policy.delay(attempt) == expected


@pytest.mark.parametrize("nothing", [{"base_delay": 0}, {"max_delay": 0}])
@pytest.mark.parametrize("backoff", BACKOFFS)
def test_no_delay_at_all(backoff, nothing):
    assert RetryPolicy(backoff=backoff, **nothing).delay(10) == 0.0


@given(policies, st.integers(0, 10_000), st.floats(0, 1, exclude_max=True))
def test_a_delay_is_finite_and_within_the_cap(policy, attempt, drawn):
    delay = policy.delay(attempt, random=lambda: drawn)
    assert isinstance(delay, float)
    assert 0 <= delay <= policy.max_delay


@pytest.mark.parametrize("attempt", [-1, True, 1.5, None, 2**31])
def test_an_attempt_is_a_count(attempt):
    with invalid("attempt"):
        RetryPolicy().delay(attempt)


def test_allows():
    policy = RetryPolicy(max_retries=2)
    assert [policy.allows(count) for count in range(4)] == [True, True, False, False]
    assert not RetryPolicy(max_retries=0).allows(0)
    assert RetryPolicy(max_retries=None).allows(10**9)


BAD = [
    ("max_retries", -1),
    ("max_retries", True),
    ("max_retries", 1.0),
    ("max_retries", 2**31),
    ("backoff", "quadratic"),
    ("backoff", None),
    ("backoff", []),
    ("base_delay", math.nan),
    ("base_delay", math.inf),
    ("base_delay", -1),
    ("base_delay", True),
    ("base_delay", "5"),
    ("max_delay", MAX_DELAY + 1),
    ("max_delay", None),
    ("jitter", 1),
    ("jitter", "no"),
]


@pytest.mark.parametrize(("name", "value"), BAD)
def test_an_invalid_argument_or_setting_is_named(name, value):
    with invalid(name) as caught:
        RetryPolicy(**{name: value})
    assert isinstance(caught.value, ValueError)
    with pytest.raises(ConfigurationError, match=rf"RETRY\W+{name}"):
        RetryPolicy.from_mapping({name: value}, "RETRY")


def test_a_setting_keeps_the_defaults_of_what_it_leaves_out():
    assert RetryPolicy.from_mapping({}, "RETRY") == RetryPolicy()
    assert RetryPolicy.from_mapping(
        {"max_retries": None, "backoff": "linear"}, "RETRY"
    ) == RetryPolicy(max_retries=None, backoff="linear")


@pytest.mark.parametrize(
    ("key", "suggestion"),
    [("max_retry", "max_retries"), ("BASE_DELAY", "base_delay"), ("zzz", "jitter"), (1, "jitter")],
)
def test_an_unknown_setting_gets_a_suggestion(key, suggestion):
    with pytest.raises(ConfigurationError, match=f"{key}.*{suggestion}"):
        RetryPolicy.from_mapping({key: 1}, "RETRY")


@pytest.mark.parametrize("setting", [None, 5, ["max_retries"], "max_retries"])
def test_a_setting_that_is_no_mapping_is_refused(setting):
    with pytest.raises(ConfigurationError, match="RETRY"):
        RetryPolicy.from_mapping(setting, "RETRY")
