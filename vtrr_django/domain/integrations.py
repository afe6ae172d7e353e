"""Loaders for the features that lower layers call: resumable jobs, Celery and Django's tasks.

Those modules import their callers, so ``vtrr_django/__init__.py`` assigns these functions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

steps: Callable[[], Any]
"""Returns the module ``steps.calls``."""

django_tasks: Callable[[], Any]
"""Returns the module ``backend.jobs``."""

celery_dispatcher: Callable[[Any], Any]
"""Returns a new ``Dispatcher`` for a queue."""

fair_tasks: Callable[[], Any]
"""Returns the module ``contrib.celery.fair.pausing``."""

redis_broker: Callable[[], tuple[str, int | None] | None]
"""Returns the host and port of Celery's broker, or None unless it is Redis."""
