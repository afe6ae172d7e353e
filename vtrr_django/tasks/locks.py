"""Decide a job's lock from its own options and those of its task."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from vtrr_django.domain.job.locks import Lock
from vtrr_django.tasks.lock_options import check_combination, fill_template
from vtrr_django.tasks.options import NO_OPTIONS
from vtrr_django.tasks.task import BaseTask


def lock_options(
    runnable: BaseTask | None,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    options: Mapping[str, Any],
    prefix: str = "",
) -> dict[str, Any]:
    """Return the payload options for a call's lock. Its validated ``options`` take precedence."""
    declared = NO_OPTIONS if runnable is None else runnable.options
    name = options.get("lock")
    if name is None and runnable is not None and declared.lock is not None:
        name = fill_template(declared.lock, runnable.lock_signature, args, kwargs, prefix + "lock")
    limit = options.get("lock_limit", declared.lock_limit)
    ordered = options.get("ordered", declared.ordered)
    check_combination(name is not None, limit, ordered, prefix)
    return {} if name is None else Lock(name, limit, ordered).options()
