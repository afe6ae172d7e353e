"""The spellings of rates, and the bucket that queues share."""

import random
from collections import Counter

import pytest

from tests.errors import invalid
from vtrr_django.domain.leasing.rate_bucket import RESERVATION, Reservation, SharedBucket
from vtrr_django.domain.settings.rates import SECOND, check_queue_rate, check_rate, stored_rate

START = 1_800_000_000 * SECOND


@pytest.mark.parametrize(
    ("given", "text", "seconds", "burst"),
    [
        ("100/m", "100/m", 0.6, 2),
        ("100/min", "100/m", 0.6, 2),
        (" 100 Per Minute ", "100/m", 0.6, 2),
        ("100 jobs / 1 minute", "100/m", 0.6, 2),
        ("60/m", "60/m", 1, 1),
        ("5/s", "5/s", 0.2, 5),
        ("3/s", "3/s", 0.333334, 3),
        ("10/5s", "10/5s", 0.5, 2),
        ("10 per 5 seconds", "10/5s", 0.5, 2),
        ("1/250ms", "1/250ms", 0.25, 4),
        ("0.5/s", "0.5/s", 2, 1),
        ("1.5/m", "1.5/m", 40, 1),
        ("0.500/s", "0.500/s", 2, 1),
        ("3.125/s", "3.125/s", 0.32, 4),
        ("1,000.000/h", "1000.000/h", 3.6, 1),
        ("100/MIN", "100/m", 0.6, 2),
        ("1,000/h", "1000/h", 3.6, 1),
        ("10_000/day", "10000/d", 8.64, 1),
        ("100/m burst 20", "100/m burst 20", 0.6, 20),
        ("7 per week, burst=7", "7/w burst 7", 86_400, 7),
    ],
)
def test_spellings(given, text, seconds, burst):
    rate = check_rate(given, "rate")
    assert (rate.text, rate.interval, rate.burst) == (text, round(seconds * SECOND), burst)
    assert stored_rate(rate.text) == rate


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        *[(one, "such as") for one in (10, "10", "", "-1/s", "5/month", "1,5/s", "5/s\0", True)],
        *[(one, "pause the tenant") for one in ("0/s", "5/0s", "5/s burst 0")],
        *[(one, "out of range") for one in ("2000000/s", "1/40d", "1/d burst 100")],
        ("10.000/d", "Write 10000/d or 10/d."),
        ("1.500 per hour, burst 5", "Write 1500/h burst 5 or 1.5/h burst 5."),
        ("5/1.500s", "Write 5/1500s or 5/1.5s."),
        ("1000/M", "Write 1000/m for minutes or 1000/30d for months."),
        ("1000 per 3M, burst 5", "1000/3m burst 5 for minutes or 1000/90d burst 5 for months."),
    ],
)
def test_invalid_rates(given, problem):
    with invalid("rate") as caught:
        check_rate(given, "rate")
    assert problem in str(caught.value)


@pytest.mark.parametrize(
    ("given", "text", "weight", "seconds", "burst_seconds"),
    [
        ("60,000 Tokens per minute, by weight", "60000/m by weight", 3000, 3, 1),
        ("60000/m by weight burst 5000", "60000/m burst 5000 by weight", 1, 0.001, 5),
        ("40_000_000/m by weight", "40000000/m by weight", 4000, 0.006, 1),
        ("150000000/m by weight", "150000000/m by weight", 5000, 0.002, 1),
        ("1/d by weight", "1/d by weight", 1_000_000, 31 * 86_400, 86_400),
    ],
)
def test_rates_by_weight(given, text, weight, seconds, burst_seconds):
    rate = check_queue_rate(given, "rate")
    assert (rate.text, rate.cost(weight) * rate.interval / SECOND) == (text, seconds)
    assert rate.refill / SECOND == pytest.approx(burst_seconds, rel=1e-5)


def request(rate, queue="a", wanted=1, share=None, id="r"):
    return Reservation(
        id=id, queue=queue, rate=check_queue_rate(rate, ""), wanted=wanted, share=share
    )


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(3))
def test_slow_and_dying_workers_never_exceed_the_guarantee(seed):
    rng, bucket, now = random.Random(seed), SharedBucket(), START
    reserved, leased, starts = [], [], []
    for number in range(3000):
        now += rng.choice([0, 1000, 20_000, 100_000])
        if len(reserved) + len(leased) < 4:
            one = request("10/s burst 6", wanted=rng.choice([1, 4]), id=str(number))
            if count := one.reserve(bucket, now)[0]:
                reserved.append((one, count))
        if reserved and rng.random() < 0.3:
            one, count = reserved.pop(0)
            starts += [now] * (used := rng.randint(0, count))
            if rng.random() > 0.02:
                leased.append((one, used))
        if leased and rng.random() < 0.3:
            one, used = leased.pop(0)
            one.settle(bucket, now, used)
    assert len(starts) > 150
    for first, began in enumerate(starts):
        for count, at in enumerate(starts[first : first + 100], 1):
            assert count <= 6 + 10 * (at - began) / SECOND


def test_a_dead_workers_tokens_are_spent_when_its_reservation_expires():
    bucket = SharedBucket()
    assert request("1/s").reserve(bucket, START) == (1, 0)
    assert request("1/s", id="2").reserve(bucket, START + SECOND) == (0, SECOND // 10)
    assert request("1/s", id="3").reserve(bucket, START + RESERVATION) == (0, SECOND)
    assert request("1/s", id="4").reserve(bucket, START + RESERVATION + SECOND) == (1, 0)


def poll(bucket, now, queue, share):
    one = request("5/s", queue, share=share)
    if count := one.reserve(bucket, now)[0]:
        one.settle(bucket, now, count)
    return count


@pytest.mark.extended
def test_a_queue_with_more_workers_gets_no_more_than_its_share():
    bucket, started = SharedBucket(), Counter()
    for step in range(10_000):
        now = START + step * 10_000
        started["eager"] += poll(bucket, now, "eager", 1.0)
        if step % 30 == 0:
            while poll(bucket, now, "slow", 3.0):
                started["slow"] += 1
    assert started.total() == pytest.approx(505, abs=5)
    assert started["slow"] / started.total() == pytest.approx(0.75, abs=0.02)


@pytest.mark.extended
@pytest.mark.parametrize(("steps", "expected"), [(23, 0.75), (50, 0.4)])
def test_a_queue_that_is_rarely_denied_gets_its_share_if_it_can_use_it(steps, expected):
    bucket, started = SharedBucket(), Counter()
    for step in range(20_000):
        now = START + step * 10_000
        started["eager"] += poll(bucket, now, "eager", 1.0)
        started["slow"] += step % steps == 0 and poll(bucket, now, "slow", 3.0)
    assert started.total() == pytest.approx(1005, abs=5)
    assert started["slow"] / started.total() == pytest.approx(expected, abs=0.02)


def test_a_queue_whose_workers_have_gone_wastes_no_tokens_and_saves_up_few():
    bucket = SharedBucket()
    while poll(bucket, START, "stays", 1.0):
        pass
    assert not poll(bucket, START, "goes", 1.0)
    times = range(START, START + 60 * SECOND, 10_000)
    assert sum(poll(bucket, now, "stays", 1.0) for now in times) >= 298
    later = range(times.stop, times.stop + 4 * SECOND, 10_000)
    turns = [(poll(bucket, now, "goes", 1.0), poll(bucket, now, "stays", 1.0)) for now in later]
    assert sum(stays for _, stays in turns) >= 6


def test_a_queue_keeps_its_turn_while_it_waits_for_its_own_tokens():
    """Its worker sleeps for as long as it was told to, and so always asks after the other's."""
    bucket, spent, wake_at = SharedBucket(), Counter(), START
    for now in range(START, START + 240 * SECOND, 50_000):
        for queue, weight in [("eager", 12_000), ("sleeper", 2000)][: 1 + (now >= wake_at)]:
            one = request("1000/s by weight", queue, share=1.0)
            count, wait = one.reserve(bucket, now)
            if count:
                wait, spent[queue] = one.settle(bucket, now, weight), spent[queue] + weight
            if queue == "sleeper":
                wake_at = now + wait
    assert dict(spent) == pytest.approx({"eager": 120_000, "sleeper": 120_000}, abs=12_000)
