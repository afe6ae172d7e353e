import datetime as dt
import math
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.domain.payloads.test_payload import Count, Real, Safe, Size, refusal
from tests.errors import invalid
from vtrr_django.domain import values as checks
from vtrr_django.domain.values import describe

LONG = "é" * 255
NAMES = [
    ("check_task_name", {}),
    ("check_worker_id", {}),
    ("check_msg_id", {}),
    ("check_partition_key", {"required": True}),
    ("check_partition_key", {"required": False}),
]


def check(name, value, **options):
    return getattr(checks, name)(value, "tasks[3].field", **options)


def assert_rejected(name, value, **options):
    with invalid("tasks[3].field"):
        check(name, value, **options)


@pytest.mark.parametrize(("name", "options"), NAMES)
@pytest.mark.parametrize("value", ["a", LONG, " spaces ", "\u2028", "\U0001f600", "a:b/c"])
def test_a_name_is_returned(name, options, value):
    assert check(name, value, **options) == value
    plain = check(name, Safe(value), **options)
    assert (type(plain), plain) == (str, value)


@pytest.mark.parametrize(("name", "options"), NAMES)
def test_an_invalid_name_is_rejected(name, options):
    for value in (
        LONG + "x",
        4.0,
        10**255,
        10**5000,
        b"a",
        True,
        "a\nb",
        *"\0\x1f\x7f",
        "é\x80",
        "é\x9f",
        "é\ud800",
    ):
        assert_rejected(name, value, **options)


@pytest.mark.parametrize("name", ["check_task_name", "check_worker_id", "check_msg_id"])
def test_an_empty_name_is_refused(name):
    assert_rejected(name, "")


@given(st.characters())
def test_exactly_the_control_characters_and_surrogates_are_refused(character):
    # U+00A0, not printable either, takes every name down the slow path.
    name = "\u00a0" + character
    if ord(character) < 32 or 127 <= ord(character) < 160 or 0xD800 <= ord(character) <= 0xDFFF:
        assert_rejected("check_task_name", name)
    else:
        assert check("check_task_name", name) == name


def test_the_nameless_partition_is_allowed_unless_a_partition_is_required():
    assert check("check_partition_key", "", required=False) == ""
    assert_rejected("check_partition_key", "", required=True)
    assert_rejected("check_partition_key", None, required=False)


@pytest.mark.parametrize("name", ["check_job_id", "check_parent_id"])
def test_job_ids(name):
    for good in ("a", "x" * 64, "0190a8f0-0000-7000-8000-000000000000", "!~:{}", Safe("a")):
        assert check(name, good) == good
        assert type(check(name, good)) is str
    for bad in ("", "x" * 65, "a b", "é", "a\n", "\x7f", True, 10**64, b"a"):
        assert_rejected(name, bad)


def test_queue_names():
    for good in ("default", "A-z_09", "q" * 64):
        assert check("check_queue_name", good) == good
    for bad in ("", "q" * 65, "a b", "a.b", "é", "a\n", None, 5):
        assert_rejected("check_queue_name", bad)


@pytest.mark.parametrize(
    ("name", "least", "most"),
    [
        ("check_weight", 1, 1_000_000),
        ("check_priority", -100, 100),
        ("check_limit", 1, 2**31 - 1),
    ],
)
def test_whole_numbers(name, least, most):
    for good in (least, most, Count(least), Size.BIG):
        assert check(name, good) == good
        assert type(check(name, good)) is int
    for bad in (least - 1, most + 1, True, 5.0, "5", math.nan, 10**5000, Decimal(1)):
        assert_rejected(name, bad)


@pytest.mark.parametrize(
    ("name", "least", "most"),
    [("check_delay", 0, 315_576_000), ("check_share", 0.000_001, 1_000_000)],
)
def test_numbers(name, least, most):
    for good in (least, most, 1, 2.5, Real(2), Decimal("2.5")):
        assert check(name, good) == good
        assert type(check(name, good)) is float
    bad = [
        math.nan,
        math.inf,
        -math.inf,
        True,
        "1",
        None,
        Decimal("sNaN"),
        Decimal("1e999"),
        10**5000,
        -1,
        dt.timedelta(-1),
    ]
    for value in [*bad, most + 1, math.nextafter(least, -1)]:
        assert_rejected(name, value)


def test_conversions_apply_only_where_they_make_sense():
    assert_rejected("check_share", dt.timedelta(seconds=1))
    assert_rejected("check_task_name", 42)


def test_a_due_time_comes_back_in_utc():
    paris = dt.datetime(2024, 7, 1, 12, tzinfo=ZoneInfo("Europe/Paris"))
    due = check("check_due_at", paris)
    assert due == paris
    assert due.tzinfo is dt.UTC
    assert due.hour == 10
    for year in (1970, 2199):
        moment = dt.datetime(year, 6, 1, tzinfo=dt.UTC)
        assert check("check_due_at", moment) == moment


EAST, WEST = dt.timezone(dt.timedelta(hours=14)), dt.timezone(-dt.timedelta(hours=12))


@pytest.mark.parametrize(
    "value",
    [
        "2024-01-01",
        dt.date(2024, 1, 1),
        True,
        -1,
        math.nan,
        1_800_000_000_000,  # milliseconds
        dt.timedelta(1),
        dt.datetime(2024, 1, 1),  # noqa: DTZ001
        dt.datetime(1969, 12, 31, tzinfo=dt.UTC),
        dt.datetime(1970, 1, 1, tzinfo=EAST),
        dt.datetime(2199, 12, 31, 23, tzinfo=WEST),
        dt.datetime.min.replace(tzinfo=EAST),
        dt.datetime.max.replace(tzinfo=WEST),
    ],
)
def test_a_bad_due_time_is_refused(value):
    assert_rejected("check_due_at", value)


# -- describing ------------------------------------------------------------------------


@pytest.mark.parametrize("value", ["x" * 1000, 2**1000, [1] * 1000], ids=["str", "int", "list"])
def test_a_large_value_is_shortened_in_messages(value):
    assert len(describe(value)) < 60


def test_a_type_is_described_with_its_module_unless_it_is_part_of_python():
    assert describe(type("bool", (), {"__module__": "numpy"})()) == "a numpy.bool"
    assert describe({1}) == "a set"
    assert describe(Decimal(1)) == "a Decimal"


def test_describing_a_value_does_not_ask_it_for_its_repr():
    class Secret:
        def __repr__(self):
            raise AssertionError("a QuerySet's repr is a query")

    assert "Secret" in describe(Secret())
    refusal([Secret()])
