"""Kill the prefork process of a job that was forced to stop. A later trigger fails the job.

The process normally kills itself, after it has cancelled the job's query. The worker's main process
also gets the request, in case C code holds the GIL.
"""

from __future__ import annotations

import logging
import os
import signal
from typing import Any, cast

from celery.worker.control import control_command

from vtrr_django.contrib.celery.broker import KILL
from vtrr_django.contrib.celery.internals import active_requests
from vtrr_django.contrib.celery.triggers import ledger
from vtrr_django.contrib.celery.triggers.crashes import KILL_SECONDS, token_prefix
from vtrr_django.contrib.celery.triggers.dispatch import KILL_MARGIN, TriggerSender
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.logs import label, logger
from vtrr_django.queues.queue import Queue
from vtrr_django.worker.process import kill_descendants, kill_with_descendants


def kill_own_process(queue: Queue, lease: Lease) -> None:
    """Kill this pool process, and the programs that it has started."""
    message = "Job %s was forced to stop. Its process will be killed."
    logger.error(message, label(lease.job), extra=lease.log_extra)
    for handler in logging.getLogger().handlers:
        handler.flush()
    cast("TriggerSender", queue.dispatcher).send_later(KILL_SECONDS, crashed=lease.job.token)
    kill_descendants(os.getpid())
    os.kill(os.getpid(), signal.SIGKILL)


@control_command(name=KILL, visible=False)  # type: ignore[untyped-decorator]
def _schedule_kill(state: Any, token: str, **kwargs: Any) -> None:
    if (request := _request_with(token)) is None:
        return
    seconds = request.task.vtrr_queue.config.reclaim_interval + KILL_MARGIN
    state.consumer.timer.call_after(seconds, _kill_if_running, (token,))


def _kill_if_running(token: str) -> None:
    if (request := _request_with(token)) is None:
        return
    entry = ledger.find(token_prefix(request.trigger_id, request.worker_pid))
    if entry is None or entry.running == token:  # Otherwise, it has gone on to another job.
        message = "Killing pool process %s, because its job was forced to stop."
        logger.error(message, request.worker_pid)
        kill_with_descendants(request.worker_pid)
        request.task.vtrr_queue.dispatcher.send_later(KILL_SECONDS, crashed=token)


def _request_with(token: str) -> Any:
    """Return the running trigger that has this lease, if it is in this worker's prefork pool."""
    for request in active_requests():
        trigger_id = getattr(request, "trigger_id", None)
        if trigger_id and token.startswith(token_prefix(trigger_id, request.worker_pid)):
            return request
    return None
