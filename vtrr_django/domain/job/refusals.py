"""Why a worker postpones a job whose task it has, but cannot run safely.

Jobs and the HTTP format store these reasons, so keep their text, and keep it within 200 characters.
"""

from __future__ import annotations

from typing import Final

SKIPPED_BASE: Final = (
    "Only Celery applies the task's base class. Run a Celery worker for the queue's CELERY_QUEUE, "
    "or move the class's code into the task or TENANT_SCOPE, and remove base."
)

ASYNC_IN_GREENLET: Final = (
    "An async task would make Django reject other jobs' queries in a gevent or eventlet pool. Run "
    "a worker with the prefork or threads pool, or vtrr_worker."
)

REFUSALS: Final = (SKIPPED_BASE, ASYNC_IN_GREENLET)
