"""Cursors: what was written comes back, and nothing else is taken for one."""

import base64
import json
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.errors import invalid
from vtrr_django.domain.job.cursor import read_cursor, write_cursor
from vtrr_django.exceptions import ValidationError

TEXTS = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"))


@pytest.mark.extended
@given(
    text=TEXTS,
    whole=st.integers(-(2**63) + 1, 2**63 - 1),
    number=st.floats(-1e18, 1e18),
)
def test_a_cursor_tells_what_was_written(text, whole, number):
    cursor = write_cursor("LISTING", text, whole, number)
    assert re.fullmatch("[A-Za-z0-9_-]+", cursor)
    assert read_cursor(cursor, "LISTING", str, int, float) == [text, whole, number]


@pytest.mark.parametrize(
    ("values", "kinds"),
    [
        (["a"], [int]),
        ([1], [str]),
        ([1], [float]),
        ([1.0], [int]),
        ([True], [int]),
        ([None], [str]),
        ([["a"]], [str]),
        (["a"], [str, str]),
        (["a", "b"], [str]),
        (["\0"], [str]),
        (["\ud800"], [str]),
        ([2**63], [int]),
        ([-(2**63) - 1], [int]),
        ([float("nan")], [float]),
        ([float("inf")], [float]),
    ],
)
def test_values_that_no_store_takes_are_refused(values, kinds):
    cursor = base64.urlsafe_b64encode(json.dumps(["LISTING", *values]).encode()).decode()
    with invalid("after"):
        read_cursor(cursor, "LISTING", *kinds)


@pytest.mark.parametrize(
    "cursor",
    [
        "",
        "x",
        "ü",
        "====",
        "e30",
        "bnVsbA",
        "W" * 4000,
        b"W10",
        7,
        None,
        pytest.param("[" * 100_000, id="long"),
    ],
)
def test_what_is_no_cursor_at_all_is_refused(cursor):
    with invalid("after"):
        read_cursor(cursor, "LISTING")
    deep = base64.urlsafe_b64encode(b"[" * 100_000).decode()
    with pytest.raises(ValidationError):
        read_cursor(deep, "LISTING")
