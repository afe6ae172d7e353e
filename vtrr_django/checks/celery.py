"""Checks for queues that Celery runs."""

from __future__ import annotations

from collections.abc import Iterator
from importlib.util import find_spec
from typing import Any

from django.core import checks
from django.core.checks import CheckMessage, Error
from django.utils.module_loading import import_string

from vtrr_django.checks.utils import configured_queues, queue_path, without_repeats


@without_repeats
def check_celery_queues(**kwargs: Any) -> Iterator[CheckMessage]:
    """E010: Two queues share a Celery queue. E014: Celery is not installed."""
    owners: dict[str, str] = {}
    for name, config in configured_queues():
        celery_queue = config.celery_queue
        if celery_queue is None:
            continue
        if find_spec("celery") is None:
            yield Error(
                f"Queue {name!r} has a CELERY_QUEUE, but Celery is not installed.",
                hint=(
                    'Install it with "pip install celery packaging" (the vtrr-django[celery] '
                    'extra), or remove CELERY_QUEUE and run "manage.py vtrr_worker --queue '
                    f'{name}".'
                ),
                obj=queue_path(name, "CELERY_QUEUE"),
                id="vtrr.E014",
            )
        first = owners.setdefault(celery_queue, name)
        if first != name:
            yield Error(
                f"Queues {first!r} and {name!r} use the same Celery queue, {celery_queue!r}, "
                "so their triggers would be mixed up.",
                hint="Give each queue its own CELERY_QUEUE, or set it to True.",
                obj=queue_path(name, "CELERY_QUEUE"),
                id="vtrr.E010",
            )


def check_celery_app(**kwargs: Any) -> Iterator[CheckMessage]:
    """E015, W005, W012: The Celery app is missing or misconfigured."""
    queues = {
        name: config for name, config in configured_queues() if config.celery_queue is not None
    }
    if not queues or find_spec("celery") is None:
        return
    try:
        facts = import_string("vtrr_django.contrib.celery.inspect.app_info")()
    except Exception as error:  # noqa: BLE001 - broker clients raise many kinds of error
        yield checks.Error(
            f"Celery cannot use its broker settings. {type(error).__name__}: {error}",
            hint=(
                "Install the broker's client library, or correct CELERY_BROKER_URL and its options."
            ),
            obj="settings.CELERY_BROKER_URL",
            id="vtrr.E015",
        )
        return
    if facts.fallback:
        yield checks.Warning(
            "No Celery app is loaded, so triggers would be sent to Celery's default broker, "
            "amqp://localhost.",
            hint=(
                'Add "from .celery import app as celery_app" to the __init__.py of your '
                "project package."
            ),
            obj="settings.VTRR['QUEUES']",
            id="vtrr.W005",
        )
        return
    for name, config in queues.items():
        if config.celery_queue == facts.default_queue:
            yield checks.Warning(
                f"Queue {name!r} uses Celery's default queue, {facts.default_queue!r}. Other "
                "tasks waiting there are counted as triggers, so jobs may be delayed.",
                hint=(
                    "Use a dedicated CELERY_QUEUE, and pass its name to the Celery worker with -Q."
                ),
                obj=queue_path(name, "CELERY_QUEUE"),
                id="vtrr.W012",
            )
