"""Why a job's last lease ended with a delay. The engines store this until the next one ends."""

from __future__ import annotations

import json
from typing import Final, NamedTuple

from vtrr_django.domain.job import CELERY_MESSAGE, Cause, JobInfo, Outcome, OutcomeKind
from vtrr_django.domain.job.refusals import REFUSALS
from vtrr_django.domain.job.room import request_of
from vtrr_django.domain.payloads.payload import load_options

MAX_TEXT_LENGTH: Final = 200


class Postponement(NamedTuple):
    """A code of ``Queue.explain()``, with the start of the error or of the worker's reason."""

    code: str
    error_class: str = ""
    text: str = ""


def encode_postponement(outcome: Outcome) -> str | None:
    """Return the ASCII text to store with a job, or None if the outcome doesn't delay it."""
    if not outcome.delay or outcome.kind not in (OutcomeKind.RETRY, OutcomeKind.SNOOZE):
        return None
    if request_of(outcome):
        return json.dumps(["backlog_full", "", ""])
    if outcome.kind is OutcomeKind.RETRY:
        code = "retry"
    elif outcome.reason in REFUSALS:
        code = "refused"
    elif outcome.cause is Cause.UNKNOWN_TASK:
        code = "unknown_task"
    else:
        code = "postponed" if outcome.reason else "snoozed"
    return json.dumps([code, _shortened(outcome.error_class), _shortened(outcome.reason)])


def _shortened(text: str) -> str:
    return text if len(text) <= MAX_TEXT_LENGTH else f"{text[:MAX_TEXT_LENGTH]}…"


def postponement_of(job: JobInfo) -> Postponement:
    """Return why a job was scheduled. Releases before 0.3.0 didn't record that."""
    return _recorded(job) or Postponement("retry" if job.delivery_count else "delayed")


def is_known_retry(job: JobInfo) -> bool:
    """Return whether the stored data proves that a scheduled job is waiting for a retry.

    Its ``delivery_count`` alone doesn't, because a job can be snoozed after a failure.
    """
    if recorded := _recorded(job):
        return recorded.code == "retry"
    # Under make_fair(), a retry is a new job that has the count from Celery's message.
    return job.delivery_count > 0 and CELERY_MESSAGE in load_options(job.payload)


def _recorded(job: JobInfo) -> Postponement | None:
    if job.is_set_aside:  # An earlier delay has ended.
        return Postponement("task_paused")
    try:
        return Postponement(*json.loads(job.postponement or ""))
    except (ValueError, TypeError):
        return None
