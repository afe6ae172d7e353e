"""The values of pandas and NumPy. ``NaT`` is a datetime whose fields say 0001-01-01."""

from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from typing import Any

import pytest

from tests import services
from tests.steps.helpers import run
from vtrr_django import ValidationError
from vtrr_django.domain.payloads.payload import pack_context
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.documents, pytest.mark.extended, pytest.mark.stores("sqlite")]


@pytest.fixture
def pandas():
    return services.need_package("pandas")


@pytest.fixture
def numpy():
    return services.need_package("numpy")


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY=None)


@pytest.fixture
def echo(queue):
    return queue.task(name="echo", store_result=True)(lambda self, value: value)


def assert_no_jobs(queue):
    assert (queue.stats()["ready"], queue.stats()["scheduled"]) == (0, 0)


def test_nat_is_refused_as_an_argument(queue, echo, pandas):
    with pytest.raises(ValidationError, match=r"args\[0\]: Cannot store NaT as JSON. Pass None"):
        echo.enqueue(pandas.NaT, partition_key="a")

    rows = pandas.DataFrame({"due": pandas.to_datetime(["2030-01-31", None])}).to_dict("records")
    with pytest.raises(ValidationError, match=r"value\[1\]\.due: Cannot store NaT"):
        echo.queue("a", [{"args": [1]}, {"kwargs": {"value": rows}}])
    assert_no_jobs(queue)


def test_nat_is_refused_in_a_context(pandas):
    with pytest.raises(ValidationError, match=r"context\.due: Cannot store NaT"):
        pack_context({"due": pandas.NaT}, "context")


@pytest.mark.parametrize("hint", [datetime, datetime | None, date, timedelta, Any])
def test_nat_is_refused_in_a_message(queue, pandas, hint):
    message = make_dataclass("Invoice", [("due", list[hint])])
    with pytest.raises(ValidationError, match=r"due\[0\]: .*NaT"):
        queue.publish(message([pandas.NaT]), partition_key="a")
    assert_no_jobs(queue)


@pytest.mark.parametrize("use_tz", [True, False])
@pytest.mark.parametrize("option", ["delay", "scheduled_at", "expires"])
def test_nat_is_refused_as_a_time(queue, echo, pandas, settings, option, use_tz):
    settings.USE_TZ = use_tz
    with pytest.raises(ValidationError, match=f"{option}: Must be .*, not NaT"):
        echo.using(partition_key="a", **{option: pandas.NaT}).enqueue(1)
    with pytest.raises(ValidationError, match=f"{option}: Must be .*, not NaT"):
        echo.queue("a", [{"args": [1], option: pandas.NaT}])
    assert_no_jobs(queue)


@pytest.mark.parametrize(
    "save",
    [
        pytest.param(lambda job, value: [value], id="result"),
        pytest.param(lambda job, value: job.step("read", lambda: {"due": value}), id="step"),
        pytest.param(lambda job, value: job.state("dates", [value]), id="state"),
    ],
)
def test_a_job_cannot_save_nat(queue, pandas, save):
    job = run(queue, lambda self: save(self, pandas.NaT))
    assert (job.status, job.result) == ("failed", None)
    assert "Cannot store" in job.reason
    assert "NaT" in job.reason


@pytest.mark.parametrize("edits", [False, True])
def test_a_loop_can_read_a_data_frame_but_not_edit_it(queue, pandas, edits):
    def read(self):
        frame = pandas.DataFrame({"n": [1, 2]})
        for index in self.iterate("rows", range(2)):
            frame.loc[index, "n"].item()

    def edit(self):
        frame = pandas.DataFrame({"n": [1, 2]})
        for index in self.iterate("rows", range(2)):
            frame.loc[index, "n"] = 0

    job = run(queue, edit if edits else read)
    assert "changes 'frame'" in job.reason if edits else job.status == "completed"


def test_a_loop_can_read_rows_that_have_nat(queue, pandas):
    rows, seen = [{"due": pandas.NaT}, {"due": pandas.Timestamp("2030-01-31")}], []

    def read(self):
        for row in self.iterate("rows", rows):
            seen.append(row)

    assert (run(queue, read).status, seen) == ("completed", rows)


def test_other_values_are_refused_with_their_full_type(queue, echo, pandas, numpy):
    values = {
        "numpy.bool": numpy.True_,
        "numpy.int64": numpy.int64(1),
        "numpy.datetime64": numpy.datetime64("NaT", "s"),
        "numpy.timedelta64": numpy.timedelta64("NaT", "s"),
        r"pandas\.[\w.]*NAType": pandas.NA,
    }
    for name, value in values.items():
        with pytest.raises(ValidationError, match=f"Cannot store a {name} as JSON"):
            echo.enqueue([value], partition_key="a")
        with pytest.raises(ValidationError, match=f"delay: Must be .*, not a {name}"):
            echo.using(partition_key="a", delay=value).enqueue(1)
    assert_no_jobs(queue)


@dataclass
class Reminder:
    due: datetime
    every: timedelta


def test_timestamps_and_timedeltas_arrive_as_the_standard_types(queue, echo, pandas):
    due, every = pandas.Timestamp("2020-01-31 12:00", tz=UTC), pandas.Timedelta(hours=1)
    expected = [datetime(2020, 1, 31, 12, tzinfo=UTC), timedelta(hours=1)]
    received = []

    @queue.handler
    def remind(reminder: Reminder):
        received.append(reminder)

    queue.publish(Reminder(due, every), partition_key="a")
    job_id = echo.using(partition_key="a", scheduled_at=due, expires=every).enqueue([due, every])
    run_jobs(queue)

    result = queue.find(job_id).result
    assert (result, list(map(type, result))) == (expected, [datetime, timedelta])
    assert received == [Reminder(*expected)]
