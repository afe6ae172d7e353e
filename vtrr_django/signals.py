"""Django signals for job events.

The sender is the :class:`~vtrr_django.Queue`, which is also passed as ``queue``. Receivers run in
the process that caused the event. An exception in a receiver is logged and does not affect the job.
"""

from __future__ import annotations

from django.dispatch import Signal

job_enqueued = Signal(use_caching=True)
"""Sent after jobs are stored and their transaction has committed.

Arguments: ``queue``, and the parallel lists ``ids``, ``task_names`` and ``partition_keys``.
"""

job_started = Signal(use_caching=True)
"""Sent just before a worker runs a job.

Arguments: ``queue``, ``job`` (a ``LeasedJob``) and ``worker_id``.
"""

job_finished = Signal(use_caching=True)
"""Sent when a job completes, fails permanently or is stopped.

Arguments: ``queue``, ``job_id``, ``task_name``, ``partition_key``, ``status`` ("completed",
"failed" or "stopped"), ``reason``, ``error_class``, ``worker_id`` ("" outside a worker), ``weight``
and ``runtime`` (the seconds that this attempt ran, or None if that is unknown).

A job that reaches ``MAX_TIMEOUTS`` sends it after ``job_reclaimed``, with the ``error_class``
"vtrr_django.LeaseTimeout", the last ``worker_id`` and no ``runtime``.
"""

job_retried = Signal(use_caching=True)
"""Sent when a running job is returned to the queue.

It has the arguments of ``job_finished``, with ``kind`` ("retry", "snooze" or "release") and
``delay`` (seconds) instead of ``status``. It is not sent for a retry that waits in Celery's broker.
"""

job_reclaimed = Signal(use_caching=True)
"""Sent when a job is reclaimed because its lease expired.

Arguments: ``queue``, ``job_id``, ``partition_key``, ``task_name``, ``timeouts`` (the number of
expired leases so far), ``dead`` (True if the job ended because it reached ``MAX_TIMEOUTS``) and
``stopped`` (True if such a job had been asked to stop, so that it counts as stopped, not failed).
A lease that expires after its worker was told to stop is not counted.
"""
