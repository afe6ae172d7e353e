import pytest

from tests.worker.fakes import MemorySource
from vtrr_django.exceptions import ConfigurationError, ValidationError
from vtrr_django.worker import Worker


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("concurrency", 0),
        ("concurrency", 1.5),
        ("concurrency", True),
        ("max_empty", 0),
        ("max_jobs", 0),
        ("poll_interval", 0),
        ("poll_interval", float("nan")),
        ("poll_interval", "soon"),
        ("backoff_interval", -1),
        ("backoff_interval", float("inf")),
        ("replace_grace", True),
    ],
)
def test_a_value_out_of_range_is_named(name, value):
    with pytest.raises(ConfigurationError, match=name):
        Worker([MemorySource()], **{name: value})


@pytest.mark.parametrize("names", [[], ["a", "a"]])
def test_sources_are_named_once(names):
    with pytest.raises(ConfigurationError, match="sources"):
        Worker([MemorySource(name) for name in names])


def test_a_worker_id_is_checked():
    with pytest.raises(ValidationError, match="worker_id"):
        Worker([MemorySource()], worker_id="w" * 256)
