"""A fast path for counting and sending triggers when the broker is Redis.

Building a message through Celery and kombu costs about ten times as much as sending it. This module
keeps a connection open and reuses one serialized message, changing only its id. Callers fall back
to ``apply_async()`` on other brokers, after an error, or if a publish signal has receivers.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Final, NamedTuple, TypeVar

from celery import signals
from celery.utils import uuid

from vtrr_django.contrib.celery.broker import (
    KIND,
    TRIGGER,
    execute_commands,
    pack_commands,
    redis_connection,
    trigger_lists,
)
from vtrr_django.contrib.celery.connections import Pool, get_pool, new_connection
from vtrr_django.contrib.celery.hangs import raise_if_hung
from vtrr_django.contrib.celery.internals import capture_pushes

T = TypeVar("T")

logger = logging.getLogger("vtrr_django.celery")

_ATTRIBUTE: Final = "_vtrr_publishers"
"""The app attribute with its current pool and the idle publishers that belong to it."""


class _Template(NamedTuple):
    """A Redis list's unprefixed name, and a serialized message split at its id."""

    key: str
    parts: list[str]


class _Publisher:
    """A direct connection to the broker."""

    def __init__(self, app: Any, kombu: Any) -> None:
        conf = app.conf
        self._app = app
        self._kombu = kombu
        self._producer = app.amqp.Producer(kombu, auto_declare=False)
        self._channel = self._producer.channel
        self._stack = ExitStack()
        self._connection = self._stack.enter_context(redis_connection(self._channel))
        self._counts: dict[str, tuple[Any, int]] = {}
        self._templates: dict[tuple[str, str], _Template] = {}
        self._may_send = (
            conf.task_protocol == 2
            and not conf.task_send_sent_event
            and not conf.task_default_priority
        )

    def count_triggers(self, celery_queue: str) -> int:
        count = self._counts.get(celery_queue)
        if count is None:
            lists = trigger_lists(self._channel, self._app, celery_queue)
            commands = pack_commands(self._channel, self._connection, "LLEN", lists)
            count = self._counts[celery_queue] = commands, len(lists)
        return sum(execute_commands(self._connection, *count))

    def send(self, count: int, name: str, celery_queue: str) -> bool:
        if not self._may_send:
            return False
        key = name, celery_queue
        template = self._templates.get(key)
        if template is None:
            try:
                template = self._templates[key] = self._template(name, celery_queue)
            except Exception:
                logger.debug(
                    "Could not build a trigger template. Using Celery's producer instead.",
                    exc_info=True,
                )
                self._may_send = False
                return False
        texts = [uuid().join(template.parts) for _ in range(count)]
        push = pack_commands(self._channel, self._connection, "LPUSH", [template.key], *texts)
        execute_commands(self._connection, push, 1)
        return True

    def _template(self, name: str, celery_queue: str) -> _Template:
        """Let Celery and kombu build a trigger, and capture it instead of sending it."""
        app, task_id = self._app, uuid()
        message = app.amqp.create_task_message(task_id, name, (), {}, ignore_result=True)
        pushes = capture_pushes(self._channel)
        self._producer.publish(
            message.body,
            exchange="",
            routing_key=celery_queue,
            headers={**message.headers, KIND: TRIGGER},
            serializer=app.conf.task_serializer,
            compression=app.conf.task_compression,
            delivery_mode=2,
            **message.properties,
        )
        [(key, text)] = pushes
        tag = json.loads(text)["properties"]["delivery_tag"]
        if not text.count(tag) == 1 <= text.count(task_id):
            raise ValueError(
                f"The trigger must contain task id {task_id} and exactly one delivery tag {tag}: "
                f"{text}"
            )
        # The task id and the delivery tag only have to be unique, so they can be equal.
        return _Template(key, text.replace(tag, task_id).split(task_id))

    def close(self) -> None:
        self._connection.disconnect()
        self._stack.close()
        self._kombu.release()


def count_triggers(app: Any, celery_queue: str) -> int | None:
    """Count the triggers in the broker. Return None if the fast path is unavailable."""
    return _with_publisher(app, lambda publisher: publisher.count_triggers(celery_queue))


def send(task: Any, celery_queue: str, count: int = 1) -> bool:
    """Send triggers. Return False if the fast path is unavailable."""
    if signals.before_task_publish.receivers or signals.after_task_publish.receivers:
        return False

    return (
        _with_publisher(task.app, lambda publisher: publisher.send(count, task.name, celery_queue))
        or False
    )


def _with_publisher(app: Any, work: Callable[[_Publisher], T]) -> T | None:
    """Call ``work`` with an idle publisher. Return None if there is none or it fails."""
    idle = _idle_publishers(app)
    try:
        publisher = (idle or []).pop()
    except IndexError:
        return None
    try:
        result = work(publisher)
    except BaseException as error:
        publisher.close()
        if not isinstance(error, Exception):
            raise
        raise_if_hung(error)
        logger.debug(
            "The direct broker connection failed. Using Celery's producer instead.", exc_info=True
        )
        return None
    if idle is not None:
        idle.append(publisher)
    return result


def prepare(app: Any) -> None:
    """Open a direct connection for next time.

    Call this only after a successful send, so an unavailable broker is not waited for twice.
    """
    idle = _idle_publishers(app)
    if idle is None or idle:
        return
    kombu = new_connection(app)
    try:
        if kombu.transport.driver_type == "redis":
            kombu.ensure_connection(max_retries=0)  # Accessing the channel would retry forever.
            idle.append(_Publisher(app, kombu))
        else:
            app.__dict__[_ATTRIBUTE] = (get_pool(app), None)
    except Exception:
        logger.debug(
            "Could not open a direct broker connection. Using Celery's producer instead.",
            exc_info=True,
        )
        kombu.release()


def _idle_publishers(app: Any) -> list[_Publisher] | None:
    """Return the app's pool of publishers, or None if its broker is not Redis."""
    cached: tuple[Pool, list[_Publisher] | None] | None = app.__dict__.get(_ATTRIBUTE)
    pool = get_pool(app)
    if cached is None or cached[0] is not pool:
        # A forked process must not use its parent's connections.
        app.__dict__[_ATTRIBUTE] = cached = (pool, [])
    return cached[1]
