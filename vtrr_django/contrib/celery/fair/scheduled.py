"""Make ``celery inspect scheduled`` list the tasks that wait in our queues for their ETA."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from celery.worker import control
from kombu.exceptions import ContentDisallowed, DecodeError

from vtrr_django.contrib.celery.fair.feeds import consumed_queues
from vtrr_django.contrib.celery.fair.message import HeldMessage
from vtrr_django.contrib.celery.fair.options import ATTRIBUTE, FairOptions
from vtrr_django.contrib.celery.fair.threads import call_apart
from vtrr_django.domain.job import CELERY_MESSAGE, JobInfo
from vtrr_django.domain.payloads.payload import load_options

MAX_TASKS: Final = 1000
"""For each queue. The worker's event loop waits while they are read."""

TIMER_PRIORITY: Final = 6
"""Celery reports this for every task, whatever the task's own priority is."""


def register_scheduled() -> None:
    """Replace the command in this process. Workers of other apps answer as before."""
    control.inspect_command(name="scheduled", alias="dump_schedule")(_scheduled)


def _scheduled(state: Any, **kwargs: Any) -> list[dict[str, Any]]:
    """List the tasks that wait for their ETA or countdown."""
    entries: list[dict[str, Any]] = control.scheduled(state, **kwargs)
    fair: FairOptions | None = getattr(state.app, ATTRIBUTE, None)
    queues = {} if fair is None else fair.queues()
    for queue in filter(None, map(queues.get, consumed_queues(state.consumer))):
        page = call_apart(partial(queue.jobs, "scheduled", limit=MAX_TASKS))
        entries += filter(None, (_entry(job, state) for job in page.jobs))
    return entries


def _entry(job: JobInfo, state: Any) -> dict[str, Any] | None:
    """Describe a job as Celery would, unless the worker would not accept its message."""
    if CELERY_MESSAGE not in (options := load_options(job.payload)):
        return None
    message = HeldMessage.from_options(options).to_kombu(state.app, job.delivery_count, "", False)
    try:
        body = message.decode()
    except (ContentDisallowed, DecodeError):
        return None
    # Protocol 1 has all of its fields in the body.
    fields = (
        body if isinstance(body, dict) else message.headers | {"args": body[0], "kwargs": body[1]}
    )
    request = {
        **{name: fields[name] for name in ("id", "args", "kwargs")},
        "name": fields.get("shadow") or job.task_name,
        "type": job.task_name,
        "hostname": state.hostname,
        "time_start": None,
        "acknowledged": False,
        "delivery_info": {**message.delivery_info, "priority": message.properties["priority"]},
        "worker_pid": None,
    }
    return {"eta": fields.get("eta"), "priority": TIMER_PRIORITY, "request": request}
