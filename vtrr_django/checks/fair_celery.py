"""Check the queues that ``make_fair()`` names. This doesn't import Celery."""

from __future__ import annotations

from collections.abc import Iterator

from django.conf import settings
from django.core.checks import CheckMessage, Error

from vtrr_django.checks.utils import configured_queues
from vtrr_django.conf import DEFAULT_QUEUE
from vtrr_django.conf.task_backends import declared_queues, fair_backends
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import known_queues


def check_fair_celery() -> Iterator[CheckMessage]:
    """E021: A queue that ``make_fair()`` names is missing, misconfigured or also used otherwise."""
    configs = dict(configured_queues())
    for queue in known_queues() if configs else ():
        for problem, fix in _problems(queue, configs) if queue.holds_for else ():
            message = f"make_fair() uses queue {queue.name!r}, {problem}."
            yield Error(message, hint=fix, obj="settings.VTRR['QUEUES']", id="vtrr.E021")


def _sets_reliable_enqueue(name: str) -> bool:
    """Return whether a queue has that setting, and not just its default, which doesn't apply."""
    return "RELIABLE_ENQUEUE" in getattr(settings, "VTRR", {})["QUEUES"][name]


def _problems(queue: Queue, configs: dict[str, QueueConfig]) -> Iterator[tuple[str, str]]:
    name, source = queue.name, queue.holds_for
    fix = (
        "Give it its own queue: add 'celery_tasks': {} to VTRR['QUEUES'], and call "
        f"make_fair(app, queues={{{source!r}: 'celery_tasks'}})."
    )
    if name == DEFAULT_QUEUE != source:
        fix += f' With queues="all", add {source!r}: {{}} instead.'
    if name not in configs:
        yield "which is not configured", f"Add {name!r}: {{}} to VTRR['QUEUES']."
    elif configs[name].celery_queue is not None:
        yield "which also has a CELERY_QUEUE", fix
    elif queue.runnables:
        yield f"which also has these tasks or handlers: {', '.join(queue.runnables)}", fix
    elif any(name in (declared_queues(params) or configs) for params in fair_backends()):
        yield "which FairBackend also uses", f"{fix} In TASKS, set QUEUES to the other queues."
    if name in configs and (rate := configs[name].rate) and rate.rate.by_weight:
        problem = "whose RATE is by weight, but Celery's own tasks have no weight"
        yield problem, "Use a rate in jobs, or declare these tasks with @queue.task."
    if name in configs and configs[name].reliable_enqueue and _sets_reliable_enqueue(name):
        problem = "which has RELIABLE_ENQUEUE, but Celery's calls are not part of your transactions"
        yield problem, "Remove that setting, or declare these tasks with @queue.task."
    for other, config in configs.items():
        if other != name and config.celery_queue == source:
            problem = f"but its Celery queue, {source!r}, is the CELERY_QUEUE of queue {other!r}"
            yield problem, f"Give queue {other!r} a CELERY_QUEUE that no other tasks use."
