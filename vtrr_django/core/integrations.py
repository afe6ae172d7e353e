"""Loaders for the Celery and Django Tasks integrations.

Those modules import ``Queue``, so ``vtrr_django/__init__.py`` assigns these functions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

django_tasks: Callable[[], Any]
"""Returns the module ``backend.jobs``."""

celery_dispatcher: Callable[[Any], Any]
"""Returns a new ``Dispatcher`` for a queue."""
