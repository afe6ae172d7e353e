"""An unknown setting gets a suggestion by its meaning, or else only if it is misspelled."""

import re

import pytest

from vtrr_django import conf
from vtrr_django.conf import keys, unknown_keys
from vtrr_django.exceptions import ConfigurationError

SETTINGS = {*keys.GLOBAL_KEYS, *keys.QUEUE_KEYS}


def advice(settings):
    with pytest.raises(ConfigurationError) as caught:
        conf.parse(settings)
    return re.search(r"Unknown (?:setting|key '.*?')\.(.*?)( Valid|$)", str(caught.value))[1]


@pytest.mark.parametrize("is_global", [False, True])
@pytest.mark.parametrize(
    ("key", "expected"),
    [
        ("TENANT_LIMIT", "PARTITION_LIMIT"),
        ("RATE_LIMIT", "PARTITION_RATE RATE"),
        ("TIMEOUT", "SOFT_TIME_LIMIT TIME_LIMIT"),
        ("MAX_TIMEOUT", "SOFT_TIME_LIMIT TIME_LIMIT"),
        ("MAX_RETRIES", "RETRY"),
        ("CONCURRENCY", "LIMIT PARTITION_LIMIT"),
        ("CELERY_WORKER_CONCURRENCY", "LIMIT PARTITION_LIMIT"),
        ("task_time_limit", "TIME_LIMIT"),
        ("HOST", "URL"),
        ("CELERY_URL", "ENGINE URL"),
        ("PARTION_LIMIT", "PARTITION_LIMIT"),
        ("celery-queue", "CELERY_QUEUE"),
        ("CELERY_QUEU", "CELERY_QUEUE"),
        ("RAET", "RATE"),
        ("SECRTE", "SECRET"),
        ("FILE_LIMIT", ""),
        ("MEMORY_LIMIT", ""),
        ("MIN_CONCURRENCY", ""),
        ("MAX_REPLICAS", ""),
        (7, ""),
    ],
)
def test_the_suggested_settings(key, expected, is_global):
    text = advice({key: 4} if is_global else {"QUEUES": {"q": {key: 4}}})
    assert [word for word in re.findall(r"\w+", text) if word in SETTINGS] == expected.split()


def test_a_suggestion_names_its_place_if_that_differs():
    assert advice({"TENANT_LIMIT": 4}).endswith("?")
    assert advice({"QUEUES": {"q": {"SECRTE": "x"}}}).endswith("belongs in VTRR.")
    assert advice({"QUEUES": {"q": {"TENANT_LIMIT": 4}}}).endswith("?")


def test_guesses_lead_to_real_settings_and_are_not_settings():
    assert set(unknown_keys._GUESSES) <= SETTINGS
    assert not SETTINGS & {*unknown_keys._SYNONYMS, *unknown_keys._ADVICE}


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        ("delay", ["base_delay"]),
        ("retry_backoff_max", ["max_delay"]),
        ("retries", ["max_retries"]),
        ("jiter", ["jitter"]),
        ("max_time", []),
    ],
)
def test_the_keys_of_retry(key, expected):
    assert re.findall(r"'(\w+)'", advice({"QUEUES": {"q": {"RETRY": {key: 4}}}})) == expected
