"""Fixtures for Celery tasks that run in the test process."""

import uuid

import pytest
from celery import Celery

from tests.contrib.celery.triggers.consumers import stop_consumers
from vtrr_django import get_queue


@pytest.fixture
def app(django_db_setup, django_db_blocker):
    with django_db_blocker.unblock(), Celery("declaring", broker="memory://") as app:
        yield app
        stop_consumers()


@pytest.fixture
def queue(app, settings):
    name = f"d{uuid.uuid4().hex[:8]}"
    settings.VTRR = {"QUEUES": {name: {"CELERY_QUEUE": f"c-{name}", "RECLAIM_QUEUE": "elsewhere"}}}
    yield get_queue(name)
    stop_consumers()  # This needs the queue's settings.
