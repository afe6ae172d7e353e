"""Check the queues that ``make_fair()`` names. This doesn't import Celery."""

from __future__ import annotations

from collections.abc import Iterator

from django.conf import settings
from django.core.checks import CheckMessage, Error

from vtrr_django.checks.utils import configured_queues
from vtrr_django.conf import DEFAULT_QUEUE, queue_names
from vtrr_django.conf.task_backends import allows_queue
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import as_queue_name
from vtrr_django.queues.queue import Queue, get_queue
from vtrr_django.queues.registry import known_queues


def check_fair_celery() -> Iterator[CheckMessage]:
    """E021: A queue that ``make_fair()`` names is missing, misconfigured or also used otherwise."""
    configs = dict(configured_queues())
    for queue in known_queues() if configs else ():
        for problem, fix in _problems(queue, configs) if queue.holds_for else ():
            message = f"make_fair() uses queue {queue.name!r}, {problem}."
            yield Error(message, hint=fix, obj="settings.VTRR", id="vtrr.E021")


def _problems(queue: Queue, configs: dict[str, QueueConfig]) -> Iterator[tuple[str, str]]:
    name, source = queue.name, queue.holds_for
    if name not in configs:
        yield "which is not configured", _add_queue(name)
    elif configs[name].celery_queue is not None:
        yield "which also has a CELERY_QUEUE", _separate(queue, configs)
    elif queue.runnables:
        names = ", ".join(queue.runnables)
        yield f"which also has these tasks or handlers: {names}", _separate(queue, configs)
    elif allows_queue(name):
        others = [other for other in configs if not get_queue(other).holds_for]
        is_needed = name == DEFAULT_QUEUE or not others
        fix = _separate(queue, configs) if is_needed else _limit_backend(others)
        yield "which FairBackend also uses", fix
    config = configs.get(name, QueueConfig())
    if config.rate and config.rate.rate.by_weight:
        problem = "whose RATE is by weight, but Celery's own tasks have no weight"
        path = config.path(name, "RATE")
        yield problem, f"Use a rate in jobs in {path}, or declare these tasks with @queue.task."
    if config.reliable_enqueue and config.has_own("RELIABLE_ENQUEUE"):
        problem = "which has RELIABLE_ENQUEUE, but Celery's calls are not part of your transactions"
        yield problem, "Remove that setting, or declare these tasks with @queue.task."
    for other, config in configs.items():
        if other != name and config.celery_queue == source:
            problem = f"but its Celery queue, {source!r}, is the CELERY_QUEUE of queue {other!r}"
            yield problem, f"Give queue {other!r} a CELERY_QUEUE that no other tasks use."


def _separate(queue: Queue, configs: dict[str, QueueConfig]) -> str:
    """List every step that gives Celery's tasks a queue of their own."""
    source = queue.holds_for or ""
    # With queues="all", an entry with the name of Celery's default queue frees "default".
    name = as_queue_name(source)
    if queue.name == DEFAULT_QUEUE and name not in configs:
        call = 'Unless make_fair() has queues="all", call'
    else:
        name, call = "celery_tasks", "Call"
    fix = (
        f"Give Celery's tasks their own queue. {_add_queue(name)} {call} "
        f"make_fair(app, queues={{{source!r}: {name!r}}})."
    )
    others = [one for one in configs if one == queue.name or not get_queue(one).holds_for]
    return f"{fix} {_limit_backend(others)}" if allows_queue(name) else fix


def _add_queue(name: str) -> str:
    value = getattr(settings, "VTRR", {})
    if "QUEUES" in value:
        return f"Add {name!r}: {{}} to VTRR['QUEUES']."
    entries: dict[str, object] = {one: {} for one in (*queue_names(value), name)}
    return f"Set VTRR['QUEUES'] = {entries}."


def _limit_backend(names: list[str]) -> str:
    return f"In FairBackend's entry in TASKS, set 'QUEUES': {names}."
