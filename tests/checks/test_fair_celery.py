"""The checks for queues that ``make_fair()`` names."""

import uuid

import pytest
from django.core.checks import run_checks

from vtrr_django import get_queue

FAIR_BACKEND = {"BACKEND": "vtrr_django.backend.FairBackend"}


@pytest.fixture
def name(settings, hold_for):
    """The name of a configured queue that holds the messages of the Celery queue "images"."""
    name = f"held-{uuid.uuid4().hex}"
    hold_for(get_queue(name))
    settings.VTRR = {"QUEUES": {name: {}, "default": {}}}
    return name


def about(name):
    messages = run_checks(tags=["vtrr"])
    return [message for message in messages if name in f"{message.obj} {message.msg}"]


def error(name):
    [message] = [message for message in about(name) if message.id == "vtrr.E021"]
    return f"{message.msg} {message.hint}"


def test_the_queue_must_be_configured(name, settings):
    settings.VTRR = {"QUEUES": {"default": {}}}
    assert "not configured" in error(name)
    settings.VTRR = {"INVALID": 1}
    assert about(name) == []


def test_the_queue_cannot_have_a_celery_queue(name, settings):
    settings.VTRR = {"QUEUES": {name: {"CELERY_QUEUE": "images"}}}
    assert "has a CELERY_QUEUE" in error(name)
    assert "make_fair(app, queues={'images': " in error(name)


def test_the_queue_cannot_have_tasks(name):
    get_queue(name).task(name="resize")(lambda self: None)
    assert "resize" in error(name)


@pytest.mark.parametrize("listed", [False, True])
def test_fair_backend_cannot_use_the_queue(name, settings, listed):
    settings.TASKS = {"default": FAIR_BACKEND | ({"QUEUES": [name]} if listed else {})}
    assert "FairBackend" in error(name)


def test_its_celery_queue_cannot_belong_to_another_queue(name, settings):
    settings.VTRR = {"QUEUES": {name: {}, "other": {"CELERY_QUEUE": "images"}}}
    assert "'other'" in error(name)


def test_advice_for_other_kinds_of_queue_is_not_given(name, settings):
    config = {"MAX_CONCURRENCY": 3, "DRAIN_SECONDS": 1, "HEARTBEAT": False}
    settings.VTRR = {"QUEUES": {name: config, "default": {}}}
    settings.TASKS = {"default": FAIR_BACKEND | {"QUEUES": ["default"]}}
    assert about(name) == []


def test_it_cannot_have_reliable_enqueue(name, settings):
    settings.VTRR = {"QUEUES": {name: {"RELIABLE_ENQUEUE": True}}}
    assert "not part of your transactions" in error(name)


@pytest.mark.parametrize("vtrr", [{}, {"QUEUES": {"default": {}}}])
def test_reliable_enqueue_may_be_the_default_of_all_queues(settings, hold_for, vtrr):
    hold_for(get_queue())
    settings.VTRR = {"RELIABLE_ENQUEUE": True, **vtrr}
    assert not any("RELIABLE_ENQUEUE" in message.msg for message in about("default"))
    assert not get_queue().config.reliable_enqueue


def test_its_rate_cannot_be_by_weight(name, settings):
    settings.VTRR = {"QUEUES": {name: {"RATE": "100/s"}}}
    assert "vtrr.E021" not in [message.id for message in about(name)]
    settings.VTRR = {"QUEUES": {name: {"RATE": "100/s by weight"}}}
    assert "have no weight" in error(name)


@pytest.mark.parametrize("place", [{"CACHE": "default"}, {"URL": "redis://localhost/1"}])
def test_e025_its_redis_database_has_a_cache(name, settings, place):
    backend = "django.core.cache.backends.redis.RedisCache"
    settings.CACHES = {"default": {"BACKEND": backend, "LOCATION": "redis://localhost/1"}}
    settings.VTRR = {"ENGINE": "redis", **place, "QUEUES": {name: {}, "default": {}}}
    [message] = about(name)
    assert (message.id, message.is_serious()) == ("vtrr.E025", True)
    settings.VTRR = {"ENGINE": "redis", "URL": "redis://localhost/2", "QUEUES": {name: {}}}
    assert about(name) == []
