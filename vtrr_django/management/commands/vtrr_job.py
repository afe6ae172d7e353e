"""The ``vtrr_job`` command."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterator
from dataclasses import asdict
from datetime import datetime
from functools import partial
from typing import Any

from django.core.management.base import CommandError, CommandParser
from django.core.serializers.json import DjangoJSONEncoder

from vtrr_django.domain.job.explanation import Explanation, Reason
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.values import check_lookup_id
from vtrr_django.management.commands._base import MultiQueueRunner, QueueCommand
from vtrr_django.management.commands._messages import display_key, printable
from vtrr_django.management.commands._options import Repeatable, select_queue, select_queues
from vtrr_django.queues.locks.removed_queues import advice
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports.job_search import find_celery_task
from vtrr_django.queues.reports.losses import loss_warnings
from vtrr_django.queues.run_now import has_delay
from vtrr_django.redact import visible_arguments

_FIELDS = {
    "id": "Job",
    "queue": "Queue",
    "task_name": "Task",
    "partition_key": "Tenant",
    "status": "Status",
    "stop_requested": "Stop requested",
    "batch_id": "Batch",
    "enqueued_at": "Enqueued",
    "started_at": "Started",
    "finished_at": "Finished",
    "worker_id": "Worker",
    "delivery_count": "Retries",
    "error_class": "Error class",
    "reason": "Error",
}
"""The attributes of a job that are printed, and their labels."""

_CELERY_ADVICE = (
    " In a long queue, only some jobs are searched for a Celery task id. The admin's search of "
    "that queue can continue further."
)


class Command(QueueCommand):
    """Print a job and why it is waiting, or run or stop it."""

    help = (
        "Shows a job in any state, and why it has not started. It can also run or stop the job. "
        "Exits with status 1 if the job was not found or changed, or a queue is unavailable."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "id", type=str.strip, metavar="ID", help="A job's id, or a make_fair() task's id."
        )
        parser.add_argument(
            "--queue",
            action=Repeatable,
            metavar="NAME",
            help="A queue to search. Can be repeated. Default: all queues.",
        )
        parser.add_argument("--json", action="store_true", help="Print JSON. Default: text.")
        parser.add_argument(
            "--run-now",
            action="store_true",
            help="End the job's delay, snooze or wait for a retry.",
        )
        parser.add_argument(
            "--stop",
            action="store_true",
            help="Cancel a waiting job, or ask a running one to stop.",
        )
        parser.add_argument(
            "--force",
            action="store_true",
            help="With --stop, end a hung job's process, as its hard time limit would.",
        )

    def execute(self, *args: Any, **options: Any) -> str | None:
        if options.get("stop"):  # Django's checks need SQLite's write lock, which the job may hold.
            options["skip_checks"] = True
        return super().execute(*args, **options)

    def handle(self, *args: Any, **options: Any) -> None:
        if options["force"] and not options["stop"]:
            raise CommandError("--force requires --stop.")
        if sum(options[name] for name in ("run_now", "stop", "json")) > 1:
            raise CommandError("Specify only one of --run-now, --stop and --json.")
        job_id, queues = check_lookup_id(options["id"], "ID"), select_queues(options["queue"])
        found: list[tuple[JobStatus, Explanation]] = []

        def search(find: Callable[[Queue, str], JobStatus | None], queue: Queue) -> None:
            if (job := find(queue, job_id)) and (explanation := queue.explain(job.id)):
                found.append((job, explanation))

        runner = MultiQueueRunner(queues)
        runner.run(partial(search, Queue.find))
        if not found:
            runner.run(partial(search, find_celery_task))
        if len(found) > 1:
            names = ", ".join(job.queue for job, _ in found)
            raise CommandError(f"Several queues have job {job_id!r}: {names}. Use --queue.")
        for job, explanation in found:
            if options["run_now"] or options["stop"]:
                runner.raise_errors()  # An unavailable queue may have another job with this id.
                self.info(_change(job, explanation, options), options)
            else:
                self.stdout.write((_json if options["json"] else _text)(job, explanation))
        runner.raise_errors()
        if not found:
            _report_unreachable(queues, job_id)
            lost = "".join(f" It may also have been lost: {one}" for one in loss_warnings(queues))
            raise CommandError(
                f"Job {job_id!r} was not found in these queues: "
                f"{', '.join(queue.name for queue in queues)}. It may have been cancelled or "
                "pruned, or the transaction that enqueued it has not been committed."
                + (_CELERY_ADVICE if any(queue.holds_for for queue in queues) else "")
                + lost
            )


def _change(job: JobStatus, explanation: Explanation, options: dict[str, Any]) -> str:
    """Run or stop a job, and describe the result. Raise CommandError if nothing was changed."""
    queue = select_queue(job.queue)
    if options["run_now"]:
        if not queue.run_now(job.id):
            why = str(explanation) or f"Its status is {explanation.status}."
            raise CommandError(f"Job {job.id!r} has no delay to end. {why}")
        result = f"Ended the delay of job {job.id}."
    elif (stopped := queue.stop(job.id, force=options["force"])) is None:
        raise CommandError(f"Job {job.id!r} has already ended.")
    elif stopped == "cancelled":
        return f"Cancelled job {job.id}."
    else:
        result = f"Requested a {'forced ' if options['force'] else ''}stop of job {job.id}."
    current = queue.explain(job.id)
    if current and "stop_failed" in current.codes:
        raise CommandError("\n".join(_reasons(job, current)).strip())
    return "\n".join([result, *(_reasons(job, current) if current else ())])


def _report_unreachable(queues: list[Queue], job_id: str) -> None:
    """Raise CommandError if the job has a lock, and its queue or store has been replaced."""
    for queue in {queue.config.database: queue for queue in queues}.values():
        if name := queue.locks.removed_queues.queue_of(job_id):
            raise CommandError(
                f"Job {job_id!r} of queue {name} holds or waits for a lock. {advice(name)}"
            )
    for queue in queues:
        if hint := queue.locks.other_store_hint(queue.locks.requests([job_id])):
            raise CommandError(hint)


def _values(job: JobStatus, explanation: Explanation) -> dict[str, Any]:
    args, kwargs = visible_arguments(job.task_name, job.payload) or (None, None)
    values = {name: getattr(job, name) for name in _FIELDS}
    return values | {"status": explanation.status, "args": args, "kwargs": kwargs}


def _json(job: JobStatus, explanation: Explanation) -> str:
    data = _values(job, explanation) | {
        "blocked": explanation.blocked,
        "earliest_start": explanation.earliest_start,
        "reasons": [
            asdict(reason) | {"jobs": [one._asdict() for one in reason.jobs]}
            for reason in explanation.reasons
        ],
    }
    return json.dumps(data, cls=DjangoJSONEncoder, indent=2)


def _text(job: JobStatus, explanation: Explanation) -> str:
    values = _values(job, explanation) | {"partition_key": display_key(job.partition_key)}
    labels = _FIELDS | {"args": "Args", "kwargs": "Kwargs"}
    lines = [f"{labels[name] + ':':<16}{_shown(value)}" for name, value in values.items() if value]
    return "\n".join([*lines, *_reasons(job, explanation)])


def _reasons(job: JobStatus, explanation: Explanation) -> Iterator[str]:
    for reason in explanation.reasons:
        yield from ("", f"{reason.message} [{reason.code}]")
        yield from (f"  {line}" for line in (*_details(reason), *_remedies(job, reason)))


def _details(reason: Reason) -> Iterator[str]:
    if reason.until:
        yield f"Not before: {_shown(reason.until)}"
    for other in reason.jobs:
        yield f"Waiting for: job {other.id} in queue {other.queue}"
    if error := reason.error or reason.error_class:
        yield _shown(error)
    if reason.hint:
        yield reason.hint


def _remedies(job: JobStatus, reason: Reason) -> Iterator[str]:
    queue, tenant = f"--queue={job.queue}", f"--tenant={shlex.quote(job.partition_key)}"
    command = f"manage.py vtrr_job {shlex.quote(job.id)} {queue}"
    if has_delay([reason]):
        yield f"To end the wait: {command} --run-now"
    elif reason.code == "stop_requested":
        yield f"To force it: {command} --stop --force"
    elif reason.code == "stop_forced":
        yield f"To see the result: {command}"
    elif reason.code in ("queue_paused", "queue_throttled"):
        yield f"To resume: manage.py vtrr_resume {queue}"
    elif reason.code in ("tenant_paused", "tenant_throttled"):
        yield f"To resume: manage.py vtrr_resume {queue} {tenant}"
    elif reason.code == "task_paused":
        yield f"To resume: manage.py vtrr_resume {queue} --task={shlex.quote(job.task_name)}"
    elif option := {"concurrency_limit": "--limit N", "tenant_rate": "--rate RATE"}.get(
        reason.code
    ):
        yield f"To change it: manage.py vtrr_share {queue} {tenant} {option}"


def _shown(value: object) -> str:
    return f"{value:%Y-%m-%d %H:%M:%S %Z}" if isinstance(value, datetime) else printable(str(value))
