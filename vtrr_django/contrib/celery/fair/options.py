"""The arguments of ``make_fair()``, and which messages they apply to."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from vtrr_django.conf import get_config
from vtrr_django.contrib.celery.fair.all_queues import AllQueues
from vtrr_django.contrib.celery.internals import has_own_strategy
from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.values import Key
from vtrr_django.queues.queue import Queue

TenantFunction = Callable[[str, Sequence[Any], Mapping[str, Any]], Key | None]

ATTRIBUTE: Final = "vtrr_fair"
"""The attribute of a Celery app that has its :class:`FairOptions`."""

TENANT: Final = "vtrr_tenant"
"""The header with the tenant of a message that goes through the broker."""

NEVER_HELD: Final = ("celery.chord_unlock", "celery.backend_cleanup", "vtrr_queue.")


@dataclass(frozen=True)
class FairOptions:
    """What ``make_fair()`` was given.

    Attributes:
        queues: Returns our queues by the names of Celery's, once the settings can be read.
        module: The module that has called ``make_fair()``.
    """

    app: Any
    queues: Callable[[], Mapping[str, Queue]]
    tenant: TenantFunction | None
    rerun_after_crash: bool
    module: str

    @property
    def covers_all(self) -> bool:
        """Whether ``queues`` was "all"."""
        return isinstance(self.queues, AllQueues)

    def may_repeat(self, task_name: str) -> bool:
        """Return whether a task may run again after its worker has died."""
        return self.rerun_after_crash or getattr(self.app.tasks.get(task_name), "acks_late", False)

    def max_starts(self, job: LeasedJob) -> float:
        """Return how often a job's task may start."""
        if not self.may_repeat(job.task_name):
            return 1
        return get_config(job.queue).max_timeouts or math.inf

    def is_suspect(self, job: LeasedJob, starts: int) -> bool:
        """Return whether two workers have died in a job's task, or the next one would fail it.

        ``starts`` leaves out the first start of a task that may repeat.
        """
        has_crashed = job.timeouts > 0 and self.may_repeat(job.task_name)
        return has_crashed and (starts > 0 or self.max_starts(job) == 1)

    def needs_broker(self, task_name: str) -> bool:
        """Return whether this process knows that a worker could not follow the task to its end."""
        return bool(self.app.finalized) and has_own_strategy(self.app.tasks.get(task_name))

    def queue_of(self, task_name: str, exchange: str | None, routing_key: str) -> Queue | None:
        """Return the queue that holds a message with this route, if any."""
        if task_name.startswith(NEVER_HELD):
            return None
        return self.queues().get(self.destination(exchange, routing_key))

    def destination(self, exchange: str | None, routing_key: str) -> str:
        """Return the Celery queue that a route leads to, or "" unless there is exactly one."""
        names = self._bound_queues(exchange, routing_key) if exchange else [routing_key]
        return names[0] if len(names) == 1 else ""

    def _bound_queues(self, exchange: str, routing_key: str) -> list[str]:
        return [
            queue.name
            for queue in list(self.app.amqp.queues.values())
            if any(_accepts(binding, exchange, routing_key) for binding in (queue, *queue.bindings))
        ]


def _accepts(binding: Any, exchange: str, routing_key: str) -> bool:
    if binding.exchange is None or binding.exchange.name != exchange:
        return False
    if binding.exchange.type != "topic":
        return bool(binding.exchange.type == "direct" and binding.routing_key == routing_key)
    wildcards = {"*": r"\.[^.]*", "#": r"(\..*)?"}
    words = (wildcards.get(word, re.escape(f".{word}")) for word in binding.routing_key.split("."))
    return re.fullmatch("".join(words), f".{routing_key}") is not None
