"""Numbers that are given as text."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vtrr_django.conf.numbers import AmbiguousNumberError, parse_number

SPELLINGS = {
    1.5: ["1.5", " 1,5\n", "1,50", "1.500", "1,5000", "\u0661\u066b\u0665", "\uff11\uff0e\uff15"],
    0.125: ["0,125", ",125", "125e-3"],
    1234.567: ["1234,567", "1,234.567", "1.234,567", "1\u202f234,567", "1'234.567"],
    1_000_000: ["1,000,000", "1.000.000", "1 000 000", "10,00,000", "1_000_000", "1000000.0"],
}


@pytest.mark.parametrize("value", SPELLINGS)
def test_spellings(value):
    for text in SPELLINGS[value]:
        assert repr(parse_number(text, type(value))) == repr(value), text


@pytest.mark.parametrize(
    ("text", "kind", "spellings"),
    [("1,500", float, ["1500", "1.5"]), ("1,000", int, ["1000"]), ("1.000", int, ["1000"])],
)
def test_ambiguous(text, kind, spellings):
    with pytest.raises(AmbiguousNumberError) as caught:
        parse_number(text, kind)
    assert caught.value.spellings == spellings


@pytest.mark.parametrize("kind", [int, float])
def test_misplaced_separators_are_not_dropped(kind):
    for text in ("", ",", "1 5", "1,5,0", "1,5.0", "1.000.0", "1,000,5", "1,23.4", "1.23.456"):
        with pytest.raises(ValueError, match=kind.__name__):
            parse_number(text, kind)


@given(st.floats(0.000001, 1_000_000), st.sampled_from(",."))
def test_any_share_round_trips(share, separator):
    assert parse_number(repr(share), float, thousand_separator=separator) == share
