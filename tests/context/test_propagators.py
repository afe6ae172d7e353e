"""A project's own propagators, and mistakes in them or in the setting."""

from contextlib import contextmanager, suppress
from contextvars import ContextVar

import pytest

from vtrr_django import ConfigurationError, Propagator, ValidationError, current_job
from vtrr_django.checks.settings import check_settings
from vtrr_django.client import RemoteQueue

pytestmark = pytest.mark.stores("sqlite")


class Recorder(Propagator):
    def __init__(self, name, events):
        self.name, self.events = name, events

    def capture(self):
        return self.name.upper()

    @contextmanager
    def restore(self, value):
        self.events.append(("enter", value, current_job().partition_key))
        try:
            yield
        except ZeroDivisionError:  # It isn't raised again.
            self.events.append(("error", value))


class Broken(Propagator):
    name = "broken"

    def __init__(self, when):
        self.when = when

    def fail(self, when):
        if when == self.when:
            raise RuntimeError(f"in {when}")

    def capture(self):
        self.fail("capture")

    @contextmanager
    def restore(self, value):
        self.fail("enter")
        yield
        self.fail("exit")


def run_one(queue, function):
    job_id = queue.task(function).enqueue(partition_key="a")
    queue.worker(burst=True).run()
    return queue.find(job_id)


def test_propagators_nest_and_cannot_hide_the_error_from_each_other(carrying):
    events = []
    queue = carrying(Recorder("x", events), Recorder("y", events))
    assert run_one(queue, lambda self: 1 / 0).reason.startswith("ZeroDivisionError")
    assert events == [("enter", "X", "a"), ("enter", "Y", "a"), ("error", "Y"), ("error", "X")]


def test_a_propagator_cannot_hide_that_an_enqueue_failed(carrying):
    class Quiet(Propagator):
        name = "quiet"

        def enqueuing(self, queue, task, count):
            return suppress(Exception)

    with pytest.raises(ValidationError):
        carrying(Quiet).task(lambda self, value: None).queue("a", [{"args": [object()]}])


def test_an_error_in_capture_fails_the_enqueue(carrying):
    queue = carrying(Broken("capture"))
    with pytest.raises(RuntimeError, match="in capture"):
        run_one(queue, lambda self: None)
    assert queue.depth().ready == 0


def test_an_error_on_entering_is_the_jobs_error(carrying):
    calls = []
    queue = carrying(Broken("enter"), RETRY={"max_retries": 1, "base_delay": 0})
    job = run_one(queue, lambda self: calls.append(1))
    assert (job.reason, job.delivery_count, calls) == ("RuntimeError: in enter", 1, [])


def test_an_error_on_leaving_is_only_logged(carrying, caplog):
    assert run_one(carrying(Broken("exit")), lambda self: None).status == "completed"
    assert "Could not leave the context of job" in caplog.text
    assert "RuntimeError: in exit" in caplog.text


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("shop.request_id", ": Must be a list, not 'shop.request_id'."),
        (["shop.request_id"], "[0]: Could not load 'shop.request_id'. ModuleNotFoundError"),
        (["os.getcwd"], "[0]: Must be a ContextVar or a Propagator with a name"),
        ([Propagator], "[0]: Must be a ContextVar or a Propagator with a name"),
        ([Broken], "[0]: Could not load"),
        ([ContextVar("x"), ContextVar("x")], "[1]: Another entry already has the name 'x'."),
    ],
)
def test_invalid_entries(settings, value, message):
    settings.VTRR = {"CONTEXT": value}
    [error] = check_settings()
    assert error.id == "vtrr.E001"
    assert error.msg.startswith(f"VTRR['CONTEXT']{message}")
    with pytest.raises(ConfigurationError) as raised:
        RemoteQueue(base_url="http://127.0.0.1", context=value)
    assert str(raised.value).startswith(f"context{message}")
