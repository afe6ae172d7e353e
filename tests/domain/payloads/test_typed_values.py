"""UUIDs, dates, times, durations and decimals survive a payload and a result unchanged."""

import json
import sys
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.errors import invalid
from vtrr_django.domain.payloads.payload import (
    dump_payload,
    dump_result,
    load_options,
    load_payload,
    load_result,
    payload_size,
    restore_arguments,
)
from vtrr_django.domain.payloads.typed_values import unpack, with_types

PARIS = ZoneInfo("Europe/Paris")
zones = st.sampled_from([None, UTC, PARIS, timezone(-timedelta(hours=3, seconds=1))])
words = st.sampled_from(["0", "args", "options", "types", "value", "uuid", "date", "\\u0000"])
values = st.recursive(
    st.one_of(
        *(st.uuids(), st.dates(), st.timedeltas(), st.decimals(), st.integers(), words),
        *(st.datetimes(timezones=zones), st.times(timezones=zones)),
    ),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(words, inner, max_size=3),
    max_leaves=8,
)


def as_argument(value):
    payload = dump_payload([value], {"options": value}, max_bytes=sys.maxsize)
    [first], kwargs = restore_arguments(*load_payload(payload), load_options(payload))
    assert repr(first) == repr(kwargs["options"])
    return first


@given(values)
@example(datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=PARIS))  # The second 02:30 of that night.
@example(datetime(2026, 3, 29, 2, 30, tzinfo=PARIS))  # This time doesn't exist.
@example([timedelta.max, timedelta.min, -timedelta.resolution, Decimal("0.10"), Decimal("-0E+3")])
@example({"value": "2026-01-01", "types": "date", "\\u0000": {"value": 1}})
def test_a_value_arrives_as_it_was_passed(value):
    assert repr(as_argument(value)) == repr(value)
    result = load_result(dump_result(value, max_bytes=sys.maxsize))
    assert repr(unpack(result, "result")) == repr(value)


def test_the_stored_format():
    args = [1, [UUID(int=1)], datetime(2026, 1, 2, tzinfo=PARIS), timedelta(seconds=-1.5)]
    kwargs = {"due": date(2026, 1, 2), "at": time(9), "price": Decimal("0.10")}
    assert json.loads(dump_payload(args, kwargs, max_bytes=1000)) == {
        "args": [1, [str(UUID(int=1))], "2026-01-02T00:00:00+01:00", "-PT1.500000S"],
        "kwargs": {"due": "2026-01-02", "at": "09:00:00", "price": "0.10"},
        "options": {
            "types": {
                "args": {"1": {"0": "uuid"}, "2": "datetime Europe/Paris", "3": "timedelta"},
                "kwargs": {"due": "date", "at": "time", "price": "decimal"},
            }
        },
    }
    stored = '{"\\u0000":{"value":["1"],"types":{"0":"decimal"}}}'
    assert dump_result([Decimal(1)], max_bytes=1000) == stored


def test_a_subclass_arrives_as_its_base_class():
    class Frozen(datetime):
        def isoformat(self):
            return "later"

    class Duration(timedelta):
        __floordiv__ = None  # pendulum's works only with its own class.

    assert repr(as_argument(Duration(hours=3))) == repr(timedelta(hours=3))
    assert repr(as_argument(Frozen(2026, 1, 2, tzinfo=UTC))) == repr(
        datetime(2026, 1, 2, tzinfo=UTC)
    )


def test_texts_and_types_count_towards_the_size():
    with invalid("payload"):  # This comes before the conversion, which would copy each one.
        payload_size([Decimal("1" * 100)] * 3, {}, max_bytes=200, path="")
    dump_payload(["1"] * 20, {}, max_bytes=200)
    with invalid("payload"):
        dump_payload([Decimal(1)] * 20, {}, max_bytes=200)


@pytest.mark.parametrize(
    ("value", "types"),
    [
        *(("CANARY", kind) for kind in ("uuid", "date", "timedelta", "decimal", "pickle", 1, {})),
        ("PT999999999999999S", "timedelta"),
        ("2026-01-02", "date Europe/Paris"),
        *(("09:00", f"time {zone}") for zone in ("Mars/Olympus", "Europe", "../x", "")),
        (1, "decimal"),
    ],
)
def test_a_value_that_does_not_match_its_type_is_named_but_not_quoted(value, types):
    with invalid("kwargs.due") as caught:
        with_types({"due": value}, {"due": types}, "kwargs")
    assert "CANARY" not in str(caught.value)
