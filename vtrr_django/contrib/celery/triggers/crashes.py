"""End the lease of a prefork process that has died, for a ``LIMIT`` or after a forced stop.

The lease would otherwise keep other jobs from starting until it expired. The worker's main process
must not use the store, so it names the lease in a trigger.
"""

from __future__ import annotations

import hashlib
from typing import Any, Final

from vtrr_django.contrib.celery.broker import CRASHED
from vtrr_django.domain.job import Renewal
from vtrr_django.queues.queue import Queue

KILL_SECONDS: Final = 2.0
"""How long that trigger waits, because Celery reports a time limit before it kills the process."""


def token_prefix(trigger_id: str, pid: int | None) -> str:
    """Return the start of the tokens that one process gets for one message."""
    return hashlib.sha256(f"{trigger_id} {pid}".encode()).hexdigest()[:12]


def crashed_prefix(request: Any) -> str:
    """Return the token prefix of the lost leases that a trigger names, or ""."""
    return str(request.get(CRASHED) or (request.headers or {}).get(CRASHED, ""))


def end_lost_leases(queue: Queue, prefix: str) -> None:
    """Fail the jobs that were forced to stop. Reclaim other leases as if they had expired."""

    def reclaim(deadline: float) -> None:
        for token, job_id in queue.engine.leases_with_prefix(prefix).items():
            if not queue.source.fail_forced(token, job_id):
                queue.engine.renew([Renewal(job_id=job_id, token=token)], lease_seconds=0)
        queue.source.reclaim_before(deadline)

    # A new process first extends all leases, which must not include these afterwards.
    queue.source.with_grace(reclaim)
