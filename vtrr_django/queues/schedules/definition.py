"""Validate a schedule, and build its jobs."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from django.conf import settings

from vtrr_django.domain import values as checks
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.ids import derived_job_id
from vtrr_django.domain.job.merging import StoredJob
from vtrr_django.domain.job.unique_keys import LIVE, RUNNING, WAITING, digest_of
from vtrr_django.domain.payloads.payload import change_options
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.enqueuing.base import BaseQueue, require_database
from vtrr_django.queues.enqueuing.targets import Target
from vtrr_django.queues.schedules.tenants import ScheduleTenant, tenants_function
from vtrr_django.queues.schedules.timetable import Timetable, check_zone
from vtrr_django.queues.unique.merging import join
from vtrr_django.tasks.job_options import Trait, options_without
from vtrr_django.tasks.registration import Registration
from vtrr_django.tasks.task import BaseTask
from vtrr_django.tasks.validation import new_jobs

OPTIONS: Final = ("partition_key", *options_without(Trait.ONE_JOB | Trait.DELAY))
"""The job options that make sense for every run."""

_UNITS: Final = {"d": 86_400, "h": 3600, "min": 60}

_MAX_BYTES: Final = 2**28
"""The limit at import time, when the queue's settings must not be read yet."""

SCHEDULE_OPTION: Final = "vtrr_schedule"
"""The payload option with the ``until_finished`` key of a job's schedule and tenant."""


class Definition:
    """The arguments of :meth:`Queue.schedule`."""

    def __init__(
        self,
        queue: BaseQueue,
        name: str,
        target: Target,
        timetable: Timetable,
        *,
        timezone: object,
        tenants: object,
        spread: object,
        options: Mapping[str, Any],
    ) -> None:
        self.queue, self.name, self.target, self.timetable = queue, name, target, timetable
        self.tenants = tenants
        self.spread = checks.check_delay(spread, "spread")
        self._zone = check_zone(timezone, "timezone")
        item = {
            key: value for key, value in {**target.item, **options}.items() if value is not None
        }
        self._check_combination(item)
        self._expires = item.get("expires")
        if self._expires is not None:
            self._expires = checks.check_seconds(self._expires, "expires", 0.001, checks.MAX_DELAY)
        self._item = item
        [sample] = new_jobs([item], max_bytes=_MAX_BYTES, resolve=self._resolve)
        self.task_name, self._payload = sample.task_name, sample.payload
        self.only_tenant = ScheduleTenant.of(name, sample.partition_key)
        source = getattr(tenants, "__code__", tenants)
        self._identity = (item, timetable, self._zone, source, self.spread)
        self._function = Registration(None if source is tenants else tenants)

    def repeats(self, earlier: Definition) -> bool:
        """Return whether this is the same schedule, as when a module is imported twice."""
        return self._identity == earlier._identity and self._function.replaces(earlier._function)

    def _check_combination(self, item: Mapping[str, Any]) -> None:
        if self.target.queue != self.queue.name:
            problem = f"It belongs to queue {self.target.queue!r}. Schedule it there."
            raise ValidationError("task", problem)
        for option in item.keys() - {"task", "args", "kwargs", *OPTIONS}:
            raise ValidationError(option, f"The jobs of a schedule only take {', '.join(OPTIONS)}.")
        if self.tenants is not None:
            if not isinstance(self.tenants, str):  # A path is imported when it is needed.
                tenants_function(self.tenants)
            if "partition_key" in item:
                raise ValidationError("tenants", "Specify tenants or partition_key, not both.")
        if not self.timetable.cron:
            if self._zone:
                raise ValidationError("timezone", "Only a cron expression has a time zone.")
            if self.spread > self.timetable.every.total_seconds():
                raise ValidationError("spread", "Must not be longer than every.")

    def _resolve(self, name: str) -> BaseTask | None:
        return self.target.runnable or self.queue.resolve(name)

    def _unique(self, item: Mapping[str, Any]) -> object:
        runnable = self._resolve(self.task_name)
        return item.get("unique", runnable and runnable.options.unique)

    @property
    def may_block(self) -> bool:
        """Whether a run may wait for ``tenants``, or for a transaction that has a job's key."""
        return self.tenants is not None or bool(self._unique(self._item))

    @property
    def zone(self) -> str:
        """The time zone of tenants that have none."""
        return self._zone or settings.TIME_ZONE or "UTC"

    @property
    def timing(self) -> str:
        """A description of the due times."""
        if self.timetable.cron:
            return f"{self.timetable.cron} ({self.zone})"
        seconds = self.timetable.every.total_seconds()
        unit = next((unit for unit, size in _UNITS.items() if not seconds % size), "s")
        return f"every {seconds / _UNITS.get(unit, 1):.12g} {unit}"

    def jobs(
        self, due: Sequence[tuple[ScheduleTenant, datetime]], elapsed: float | None
    ) -> list[NewJob]:
        """Build a job for each tenant and due time. Building one again gives it the same id.

        ``elapsed`` is how many seconds of the spread have passed. None means no spread.
        """
        if (runnable := self._resolve(self.task_name)) is not None and runnable.options.atomic:
            require_database(self.queue)
        # With other arguments, an old id would raise DuplicateJobError.
        text = f"{self.queue.name}\0{self.task_name}\0{self._payload}"
        seed = hashlib.sha256(text.encode()).hexdigest()
        items = []
        for tenant, at in due:
            offset = self.spread * int(tenant.digest, 16) / 16 ** len(tenant.digest)
            delay = 0.0 if elapsed is None else max(0.0, offset - elapsed)
            job_id = derived_job_id(at, seed + tenant.digest)
            item = {**self._item, "partition_key": tenant.key, "id": job_id, "delay": delay or None}
            if self._expires is not None:
                item["expires"] = min(delay + self._expires, checks.MAX_DELAY)
            items.append(item)
        with self.queue.build(items, runnable=runnable, context=False) as built:
            jobs = built
        kind, engine = self._unique(self.target.item), self.queue.engine
        if kind != "until_finished":
            # A job that waits for its spread must not absorb other requests, or be absorbed.
            jobs = [
                job._replace(msg_id=job.msg_id and f"{job.msg_id}/{tenant.digest}")
                for job, (tenant, _) in zip(jobs, due, strict=True)
            ]
        jobs = [self.target.prepare(job, at) for job, (_, at) in zip(jobs, due, strict=True)]
        skips = self._unique(self._item) == "until_finished"
        if skips and kind == "until_started":
            return skip_unfinished(engine, jobs)
        return jobs


def skip_unfinished(engine: Engine, jobs: Sequence[NewJob]) -> list[NewJob]:
    """Drop the ``until_finished`` jobs that have a predecessor, and convert the others.

    This applies ``skip_if_running`` to an ``until_started`` task. Other tasks' jobs keep the
    schedule's own key until they finish. These exchange it when they start, for the key that keeps
    identical jobs from overlapping. Their payload therefore names the schedule.
    """
    by_key = {str(job.msg_id): job for job in jobs}
    previous = _predecessors(engine, by_key)
    # A skipped job still extends its predecessor's expiry.
    join(engine, {job.id: [by_key[key]._replace(msg_id=None)] for key, job in previous.items()})
    return [
        job._replace(
            msg_id=_waiting_key(key), payload=change_options(job.payload, {SCHEDULE_OPTION: key})
        )
        for key, job in by_key.items()
        if key not in previous
    ]


def _predecessors(engine: Engine, keys: Collection[str]) -> dict[str, StoredJob]:
    """Return the unfinished job for each key. Only one from an earlier release has that key."""
    engine.lock_for_writing()
    # In this order, the two reads cannot miss a job that is starting.
    found = engine.read_jobs(msg_ids=[*keys, *map(_waiting_key, keys)])
    found += engine.read_jobs(msg_ids=[RUNNING + digest_of(key) for key in keys])
    by_key = {str(job.options.get(SCHEDULE_OPTION, job.msg_id)): job for job in found}
    return {key: job for key, job in by_key.items() if key in keys and not job.is_closed}


def _waiting_key(key: str) -> str:
    return WAITING + key.removeprefix(LIVE)
