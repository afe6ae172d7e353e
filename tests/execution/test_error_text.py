from __future__ import annotations

import pytest

from vtrr_django.domain.values import storable
from vtrr_django.execution import error_text


def caught(error: BaseException) -> BaseException:
    try:
        raise error
    except BaseException as exc:  # noqa: BLE001 - to describe it
        return exc


@pytest.mark.parametrize("length", [0, 100, 101, 10_000])
def test_text_is_cut_in_the_middle(length):
    text = "a" * (length // 2) + "z" * (length - length // 2)
    got = storable(text, 100)
    assert len(got) <= 100
    if length <= 100:
        assert got == text
    else:
        assert got.startswith("a")
        assert got.endswith("z")
        assert got.strip("az"), "the cut is marked"


@pytest.mark.parametrize("limit", [0, 1, 10, 40])
def test_a_tiny_limit_holds(limit):
    assert len(storable("x" * 1000, limit)) <= limit


def test_what_no_database_keeps_is_replaced():
    got = storable("a\0b\ud800c\udfffd", 100)
    assert got == "a�b�c�d"
    assert got.encode()


@pytest.mark.parametrize("failure", [ValueError, SystemExit])
def test_an_exception_that_fights_back_is_described(failure):
    class Hostile(Exception):
        def __str__(self) -> str:
            raise failure

        __repr__ = __str__

        @property
        def __notes__(self) -> list[str]:  # type: ignore[override]
            raise failure

    told = error_text.describe_exception(caught(Hostile()))
    assert "Hostile" in told["reason"]
    assert "Hostile" in told["traceback"]


def test_an_exception_without_a_message_is_its_name():
    assert error_text.reason(ValueError()) == "ValueError"
