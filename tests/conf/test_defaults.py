"""Queue settings that stand beside QUEUES."""

import pytest
from django.core.checks import run_checks

from vtrr_django import ConfigurationError, RetryPolicy, conf

REDIS = {"ENGINE": "redis", "CACHE": "default", "HASH_TAG": True}
URL = "redis://redis.invalid/1"
SHARES = {"acme": 2}


def parse(defaults, **own):
    return conf.parse({**defaults, "QUEUES": {"q": own}}).queues["q"]


def errors(defaults, **queues):
    with pytest.raises(ConfigurationError) as caught:
        conf.parse({**defaults, "QUEUES": {"a": {}, "b": {}} | queues})
    return str(caught.value).splitlines()


def test_the_three_settings():
    [config] = conf.parse(REDIS | {"CELERY_QUEUE": True}).queues.values()
    assert config == parse({}, **REDIS, CELERY_QUEUE="vtrr_default")
    assert (config.retry, config.reliable_enqueue) == (RetryPolicy(), True)


def test_the_queues_of_tasks_inherit(settings):
    settings.TASKS = {"default": {"BACKEND": "vtrr_django.backend.FairBackend", "QUEUES": ["a"]}}
    settings.VTRR = {"CELERY_QUEUE": True}
    assert conf.get_config("a").celery_queue == "vtrr_a"


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (True, "vtrr_q"),
        ("True", "vtrr_q"),
        (False, None),
        ("false", None),
        (None, None),
        ("x", "x"),
    ],
)
def test_celery_queue(given, expected):
    assert parse({"CELERY_QUEUE": given}).celery_queue == expected
    assert parse({"CELERY_QUEUE": "other"}, CELERY_QUEUE=given).celery_queue == expected


def test_a_queues_own_server_replaces_the_inherited_one():
    assert parse(REDIS, URL=URL).options == {"URL": URL, "HASH_TAG": True}
    assert parse({"ENGINE": "redis", "URL": URL}, CACHE="jobs").options == {"CACHE": "jobs"}
    assert parse(REDIS, URL=None).options["CACHE"] == "default"


@pytest.mark.parametrize(
    ("defaults", "own"),
    [
        (REDIS, {"ENGINE": "orm"}),
        ({"CELERY_QUEUE": True, "DRAIN_SECONDS": 1, "RECLAIM_QUEUE": "r"}, {"CELERY_QUEUE": False}),
        ({"PARTITION_RETENTION": 5}, {"COMPLETED_RETENTION": 0}),
    ],
)
def test_a_queue_does_not_inherit_what_means_nothing_to_it(defaults, own):
    assert parse(defaults, **own) == parse({}, **own)


def test_inherited_settings_imply_other_defaults():
    config = parse({"LIMIT": 12, "CELERY_QUEUE": True})
    assert (config.prefetch, config.max_concurrency) == (1, 12)


def test_only_a_named_rate_is_shared():
    vtrr = {"RATES": {"api": "5/s"}, "QUEUES": {"a": {}, "b": {}, "c": {"RATE": None}}}
    for rate, sharing in [("5/s", ("a",)), ("api", ("a", "b"))]:
        queues = conf.parse(vtrr | {"RATE": rate}).queues
        assert (queues["a"].rate.queues, queues["c"].rate) == (sharing, None)


def test_declaring_a_task_imports_no_inherited_path(settings):
    settings.VTRR = {"SHARES": "no.such.module", "TIME_LIMIT": 7}
    assert conf.declared_settings().queues["default"].time_limit == 7
    assert parse({"SHARES": f"{__name__}.SHARES"}).shares == SHARES


@pytest.mark.parametrize(
    ("defaults", "start"),
    [
        ({"ENGINE": "rediss"}, "VTRR['ENGINE']: Must be"),
        ({"CELERY_QUEUE": 5}, "VTRR['CELERY_QUEUE']: Must be True, False, None or"),
        ({"RATE": "api"}, "VTRR['RATE']: 'api' is not in"),
        ({"RESERVE": 8}, "VTRR['RESERVE']: Must be less than MAX_CONCURRENCY (8)"),
        ({"RESERVE": 8, "MAX_CONCURRENCY": "many"}, "VTRR['MAX_CONCURRENCY']: Must be"),
    ],
)
def test_an_invalid_default_is_reported_once(defaults, start):
    [error] = errors(defaults)
    assert error.startswith(start)


def test_a_conflict_names_both_places():
    assert errors({"SOFT_TIME_LIMIT": 9}, b={"TIME_LIMIT": 5}) == [
        "VTRR['SOFT_TIME_LIMIT']: Must be less than VTRR['QUEUES']['b']['TIME_LIMIT'] (5), not 9."
    ]


@pytest.mark.parametrize(
    ("defaults", "own", "expected"),
    [
        ({"LEASE_SECONDS": 2, "RECLAIM_INTERVAL": 1}, {}, [("W002", "['LEASE_SECONDS']")]),
        ({"DATABASE": "typo"}, {}, [("E002", "['DATABASE']")]),
        ({"CACHE": "default"}, {}, [("W009", "['CACHE']")]),
        ({"MAX_CONCURRENCY": 20}, {}, [("W009", "['MAX_CONCURRENCY']")]),
        ({"MAX_CONCURRENCY": 20}, {"RESERVE": 1}, []),
        ({"DRAIN_SECONDS": 1}, {"CELERY_QUEUE": True}, []),
        ({"URL": URL}, {"ENGINE": "redis"}, []),
        ({}, {"DRAIN_SECONDS": 1}, [("W009", "['QUEUES']['b']['DRAIN_SECONDS']")]),
    ],
)
def test_checks_name_the_place_of_a_setting_once(settings, defaults, own, expected):
    settings.VTRR = {**defaults, "QUEUES": {"a": {}, "b": own}}
    found = [
        (message.id.removeprefix("vtrr."), message.obj.removeprefix("settings.VTRR"))
        for message in run_checks(tags=["vtrr"])
        if message.id in ("vtrr.W002", "vtrr.E002", "vtrr.W009")
    ]
    assert found == expected
