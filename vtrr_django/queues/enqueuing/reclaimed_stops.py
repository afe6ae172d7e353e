"""Record a job as stopped if it reaches ``MAX_TIMEOUTS`` after it was asked to stop.

Any other reclaimed job is leased again, and its worker finds the request.
"""

from __future__ import annotations

from dataclasses import replace

from vtrr_django.db.store import Store
from vtrr_django.domain.job import LEASE_TIMEOUT, Reclaimed
from vtrr_django.domain.job.progress import STOPPED
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import StoreUnavailable


def record_if_stopped(engine: Engine, job: Reclaimed) -> Reclaimed:
    """Change such a job's error to ``JobStopped``. Return the job as the history now has it."""
    from vtrr_django.models import FailedJob  # noqa: PLC0415 - the apps may not be loaded on import

    if not job.dead:
        return job
    store, reason = Store(engine.config.database), f"JobStopped: {job.reason}"
    row = FailedJob.objects.using(store.alias).filter(
        queue=engine.name, id=job.job_id, error_class=LEASE_TIMEOUT
    )
    try:
        if (found := engine.find(job.job_id)) and found.stop_requested:
            engine.archive()
            if store.with_retries(lambda: row.update(error_class=STOPPED, reason=reason)):
                return replace(job, stopped=True, reason=reason)
    except StoreUnavailable as error:
        engine.on_left_undone(error)
    return job
