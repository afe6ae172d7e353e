"""Settings from the environment, and reporting all errors together."""

from datetime import timedelta
from decimal import Decimal

import pytest

from vtrr_django import RetryPolicy, conf
from vtrr_django.checks.settings import check_settings
from vtrr_django.exceptions import ConfigurationError


def parse_queue(**values):
    return conf.parse({"QUEUES": {"q": values}}).queues["q"]


@pytest.mark.parametrize(
    ("key", "given", "expected"),
    [
        ("LEASE_SECONDS", "90", 90),
        ("LEASE_SECONDS", timedelta(minutes=2), 120),
        ("RECLAIM_INTERVAL", Decimal("0.1"), 0.1),
        ("ENGINE", "Redis\n", "redis"),
        ("COST", "RUNTIME", "runtime"),
        ("HEARTBEAT", "False", False),
        ("RERUN_FINISHED_IDS", "on", True),
        ("PARTITION_LIMIT", " 3 ", 3),
        ("MAX_TIMEOUTS", "None", None),
        ("HEALTH_MAX_WAIT", "null", None),
        ("HEALTH_MAX_READY", None, None),
        ("CELERY_QUEUE", "None", "None"),
        ("SHARES", {7: "1,5", "Acme": Decimal(2)}, {"7": 1.5, "Acme": 2}),
        ("RETRY", "none", None),
        ("RETRY", {"max_retries": "5", "backoff": "Linear"}, RetryPolicy(5, "linear")),
        (
            "RETRY",
            {"base_delay": "2", "max_delay": timedelta(hours=1), "jitter": "no"},
            RetryPolicy(base_delay=2, max_delay=3600, jitter=False),
        ),
    ],
)
def test_queue_values(key, given, expected):
    assert getattr(parse_queue(**{key: given}), key.lower()) == expected


def test_cost_can_be_set_once_and_overridden():
    parsed = conf.parse({"COST": "runtime", "QUEUES": {"a": {}, "b": {"COST": "weight"}}})

    assert [queue.cost for queue in parsed.queues.values()] == ["runtime", "weight"]


def test_global_values_and_engine_options():
    parsed = conf.parse({"ALLOW_LOOPBACK": "0", "SECRET": " 12 ", "MAX_PAYLOAD_BYTES": "200"})

    assert (parsed.allow_loopback, parsed.secret) == (False, " 12 ")
    assert parsed.queues["default"].max_payload_bytes == 200
    assert parse_queue(HASH_TAG="off").options == {"HASH_TAG": False}


@pytest.mark.parametrize(
    ("key", "given", "problem"),
    [
        ("LEASE_SECONDS", "1,500", "1500 or 1.5"),
        ("LEASE_SECONDS", "nan", "nan"),
        ("LEASE_SECONDS", "None", "None"),
        ("LEASE_SECONDS", timedelta(0), "from 1"),
        ("COMPLETED_RETENTION", "", "integer"),
        ("COMPLETED_RETENTION", timedelta(days=1), "integer"),
        ("HEARTBEAT", "", "True or False"),
        ("SHARES", {7: 1, "7": 2}, "different share"),
    ],
)
def test_invalid_values(key, given, problem):
    with pytest.raises(ConfigurationError, match=f"{key}.*{problem}"):
        parse_queue(**{key: given})


def test_all_errors_are_reported_together(settings):
    settings.VTRR = {
        "SECRTE": "x",
        "REDACT": "no.such.function",
        "QUEUES": {
            "a b": {"RETRY": {"jiter": True, "backoff": "x"}, "SHARES": {"x": 0, "y": "much"}},
            "b": None,
            "c": {"MAX_CONCURRENCY": "many", "RESERVE": 9},  # RESERVE may be right.
            "d": {"COST": 1, "RESERVE": 9},
        },
    }
    expected = ["SECRTE", "REDACT", "'a b'", "jiter", "backoff", "['x']", "['y']", "['b']"]
    expected += ["many", "COST", "['d']['RESERVE']"]

    with pytest.raises(ConfigurationError) as caught:
        conf.get_settings()

    lines = str(caught.value).splitlines()
    assert all(part in line for part, line in zip(expected, lines, strict=True))
    assert [message.msg for message in check_settings()] == lines
    assert isinstance(caught.value.__cause__, ImportError)


@pytest.fixture
def while_parsing(monkeypatch, settings):
    """Run a function in the middle of the next parse, as another thread could."""
    settings.VTRR = {"LONG_POLLS": 1}
    pending, parse = [], conf.parse

    def interrupted(value):
        if pending:
            pending.pop()()
        return parse(value)

    monkeypatch.setattr(conf, "parse", interrupted)
    return pending.append


def test_threads_that_parse_at_once_get_the_same_settings(while_parsing):
    other = []
    while_parsing(lambda: other.append(conf.get_settings()))
    assert conf.get_settings() is other[0]


def test_a_change_during_a_parse_is_not_lost(while_parsing, settings):
    while_parsing(lambda: setattr(settings, "VTRR", {"LONG_POLLS": 2}))
    conf.get_settings()
    assert conf.get_settings().long_polls == 2
