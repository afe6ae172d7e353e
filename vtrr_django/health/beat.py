"""Whether Celery's beat comes, where it is meant to."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from vtrr_django.domain.beat_tasks import MAINTENANCE_TASK, reclaim_task
from vtrr_django.domain.durations import duration
from vtrr_django.health.probe import Look
from vtrr_django.health.reclaiming import MISSED, longest_silence
from vtrr_django.health.report import Fact, Finding, Status
from vtrr_django.stats.reader import Totals

EXPECTED_FOR: Final = 86_400.0
"""Seconds for which a beat that was seen is expected again though no row says that it comes."""


@dataclass(frozen=True, kw_only=True, slots=True)
class _Chore:
    """What beat does for a queue.

    Attributes:
        name: for people.
        task: of Celery.
        workers: what to check about the workers that run it.
    """

    name: str
    task: str
    workers: str


def judge_beat(look: Look, totals: Totals) -> Finding | None:
    """Return whether beat comes; None: nobody expects it."""
    celery = look.queue.config.celery_queue
    if celery is None:
        chore = _Chore(
            name="maintenance",
            task=MAINTENANCE_TASK,
            workers=f"a worker consumes the Celery queue of {MAINTENANCE_TASK}",
        )
    else:
        task = reclaim_task(look.queue.name)
        chore = _Chore(
            name="reclaim", task=task, workers="a worker consumes the reclaim task's Celery queue"
        )
    age = None if totals.beat_at is None else (totals.now - totals.beat_at).total_seconds()
    limit = longest_silence(look)
    if celery is not None and age is not None and age <= limit:
        return _finding("ok", _last(chore, age), totals, age)
    entries = look.looker.entries()
    if entries.problem:
        told = f"The django-celery-beat periodic tasks cannot be read: {entries.problem}"
        return _finding("warning", told, totals, age)
    interval = entries.interval_of(chore.task)
    if celery is None and not interval:
        return None  # workers, or vtrr_reclaim, do it
    status, told = _judged(chore, age, interval, limit)
    return _finding(status, told, totals, age, interval or None)


def _judged(
    chore: _Chore, age: float | None, interval: float | None, limit: float
) -> tuple[Status, str]:
    if age is None:
        if not interval:
            return "ok", "Celery beat has not run yet. Workers and vtrr_reclaim can do its work."
        return "warning", (
            f"The periodic {chore.name} task is enabled in django-celery-beat but has never "
            f"run. Check that Celery beat is running and that {chore.workers}."
        )
    last = _last(chore, age)
    if interval == 0:
        return "ok", f"{last} The task is disabled in django-celery-beat."
    if age <= max(limit, MISSED * (interval or 0.0)):
        return "ok", last
    if interval is None and age > EXPECTED_FOR:
        return (
            "ok",
            (
                f"{last} Beat appears to be no longer in use. Workers and vtrr_reclaim can do its "
                "work."
            ),
        )
    return "warning", f"{last} Check that Celery beat is running and that {chore.workers}."


def _last(chore: _Chore, age: float) -> str:
    return f"The periodic {chore.name} task last ran {duration(age)} ago."


def _finding(
    status: Status,
    sentence: str,
    totals: Totals,
    age: float | None,
    interval: float | None = None,
) -> Finding:
    facts: dict[str, Fact] = {
        "seen_at": totals.beat_at,
        "silent_seconds": age,
        "interval_seconds": interval,
    }
    return Finding(id="beat", status=status, sentence=sentence, facts=facts)
