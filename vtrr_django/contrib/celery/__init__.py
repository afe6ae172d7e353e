"""Run queues that have a ``CELERY_QUEUE`` on Celery workers.

A trigger is an empty Celery message. The worker that receives one leases a job, runs it and sends
the next trigger. The fair choice is therefore made when a worker is free, and a lost message never
loses a job.

``make_fair()`` is for ordinary Celery tasks instead. It uses no triggers.
"""

from __future__ import annotations

from vtrr_django.contrib.celery.fair import make_fair
from vtrr_django.contrib.celery.triggers.registration import CeleryDispatcher
from vtrr_django.contrib.celery.triggers.vtrr_queue import VTRRQueue

__all__ = ["CeleryDispatcher", "VTRRQueue", "make_fair"]
