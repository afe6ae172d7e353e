"""A huge exception is logged as a shortened copy."""

import traceback

import pytest

from tests.execution.test_run import raising, run_one
from tests.oversized import little_memory, repeated
from tests.worker.fakes import logged
from vtrr_django import Discard
from vtrr_django.execution.error_text import MAX_REASON

HUGE = "start " + "x" * 1_000_000


def with_attributes(error, **attributes):
    for name, value in attributes.items():
        setattr(error, name, value)
    return error


def long_chain():
    error = KeyError("start")
    for _ in range(300):
        error = with_attributes(KeyError(HUGE[:2000]), __cause__=error)
    return error


@pytest.mark.parametrize(
    "error",
    [
        pytest.param(ValueError(HUGE), id="message"),
        pytest.param(with_attributes(KeyError(), __cause__=OSError(HUGE)), id="cause"),
        pytest.param(with_attributes(KeyError(), __context__=OSError(HUGE)), id="context"),
        pytest.param(with_attributes(KeyError(), __notes__=[HUGE]), id="note"),
        pytest.param(ExceptionGroup("both", [KeyError(), OSError(HUGE)]), id="group"),
        pytest.param(SyntaxError("invalid", ("upload", 1, 1, HUGE)), id="source line"),
        pytest.param(long_chain(), id="long chain"),
    ],
)
def test_a_huge_exception_is_shortened(caplog, error):
    outcome, _ = run_one(raising(error))
    [record] = logged(caplog, "ERROR")
    assert len(caplog.text) < 100_000
    assert "start" in caplog.text
    assert "start" in outcome.traceback
    assert len(outcome.reason) <= MAX_REASON
    assert record.exc_info[0].__name__ == type(error).__name__
    assert traceback.extract_tb(record.exc_info[2])[-1].name == "job"
    assert outcome.error_class == f"builtins.{type(error).__name__}"


def test_other_records_of_the_worker_are_shortened_too(caplog):
    def broken_policy(*args):
        raise LookupError

    run_one(raising(ValueError(HUGE)), retry_delay=broken_policy)
    assert len(logged(caplog, "ERROR")) == 2
    assert len(caplog.text) < 200_000


@pytest.mark.parametrize("kind", [ValueError, KeyError, Discard])
def test_a_huge_argument_is_not_converted_to_text(kind):
    with little_memory(5_000_000):
        outcome, _ = run_one(raising(kind(repeated())))
    assert "a list" in outcome.reason


@pytest.mark.parametrize(
    "error",
    [
        pytest.param(ValueError(HUGE[:90_000]), id="long"),
        pytest.param(UnicodeDecodeError("ascii", b"\xff" * 3_000_000, 0, 1, "bad"), id="bytes"),
        pytest.param(ExceptionGroup("many", [OSError(HUGE[:200]) for _ in range(999)]), id="group"),
        pytest.param(
            with_attributes(KeyError(), __context__=OSError(HUGE), __suppress_context__=True),
            id="suppressed",
        ),
    ],
)
def test_an_exception_with_a_short_traceback_is_logged_itself(caplog, error):
    run_one(raising(error))
    [record] = logged(caplog, "ERROR")
    assert record.exc_info[1] is error
