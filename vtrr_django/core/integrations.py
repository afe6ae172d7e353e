"""What a queue needs from the layers that use optional packages.

Those layers import ``Queue``, so the package's ``__init__`` provides the functions that load them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

django_tasks: Callable[[], Any]
"""Returns the module ``backend.jobs``."""

celery_dispatcher: Callable[[Any], Any]
"""Returns a new ``Dispatcher`` for a queue."""
