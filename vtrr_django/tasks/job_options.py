"""The options of a job. Every way to enqueue derives its options from this declaration."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import date, datetime
from enum import Flag, auto
from functools import partial
from typing import Annotated, Any, Final, TypedDict, get_args

from vtrr_django.domain import values
from vtrr_django.domain.values import Duration, Key, Timestamp
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.lock_options import check_lock_limit
from vtrr_django.tasks.unique_options import Unique, check_unique, check_unique_on


class Trait(Flag):
    """A property of a job option that decides where the option is accepted and stored."""

    KEYWORD = auto()
    """``task.enqueue()`` takes it. Add no more, because tasks may have a parameter of that name."""
    ONE_JOB = auto()
    """It identifies one job or one time, so periodic jobs cannot have it."""
    DELAY = auto()
    """It makes the job wait, so it conflicts with other delays and with a schedule's spread."""
    UNIQUE = auto()
    """It decides which jobs are identical."""
    LOCK = auto()
    """It describes the job's lock, together with the task's own options."""
    PAYLOAD = auto()
    """Only workers read it. Its check returns JSON, which is stored in the payload's options."""


def _check_expires(value: object, path: str) -> float | str:
    if isinstance(value, datetime):
        return values.check_due_at(value, path).isoformat()
    if isinstance(value, str | date):
        problem = f"Must be seconds, a timedelta or a datetime, not {values.describe(value)}."
        raise ValidationError(path, problem)
    return values.check_seconds(value, path, 0.001, values.MAX_DELAY)


_IDENTIFIER = Trait.KEYWORD | Trait.ONE_JOB


class JobOptions(TypedDict, total=False):
    """Each option's type, the function that validates it, and its traits."""

    weight: Annotated[int, values.check_weight, Trait.KEYWORD]
    priority: Annotated[int, values.check_priority, Trait.KEYWORD]
    id: Annotated[Key | None, values.check_job_id, _IDENTIFIER]
    msg_id: Annotated[Key | None, values.check_msg_id, _IDENTIFIER]
    parent_id: Annotated[Key | None, values.check_parent_id, _IDENTIFIER]
    delay: Annotated[Duration | None, values.check_delay, Trait.KEYWORD | Trait.DELAY]
    scheduled_at: Annotated[Timestamp | None, values.check_due_at, _IDENTIFIER | Trait.DELAY]
    expires: Annotated[Duration | datetime | None, _check_expires, Trait.PAYLOAD]
    unique: Annotated[Unique | None, check_unique, Trait.UNIQUE]
    unique_on: Annotated[
        Sequence[str] | None, partial(check_unique_on, signature=None), Trait.UNIQUE
    ]
    debounce: Annotated[Duration | None, values.check_delay, Trait.UNIQUE | Trait.DELAY]
    lock: Annotated[Key | None, values.check_lock_name, Trait.LOCK]
    lock_limit: Annotated[int | None, check_lock_limit, Trait.LOCK]
    ordered: Annotated[bool | None, values.check_boolean, Trait.LOCK]


class UsingOptions(JobOptions, total=False):
    """The options of ``task.using()``."""

    partition_key: Key
    on_commit: bool | None


_DECLARED = {name: get_args(hint) for name, hint in JobOptions.__annotations__.items()}

CHECKS: Final[dict[str, Callable[[Any, str], Any]]] = {
    name: check for name, (_, check, _) in _DECLARED.items()
}


def options_with(traits: Trait) -> tuple[str, ...]:
    """Return the names of the job options with any of these flags, such as ``Trait.DELAY``."""
    return tuple(name for name, (_, _, own) in _DECLARED.items() if own & traits)


def options_without(traits: Trait) -> tuple[str, ...]:
    """Return the names of the job options with none of these flags, such as ``Trait.DELAY``."""
    return tuple(name for name, (_, _, own) in _DECLARED.items() if not own & traits)


def check_shared_msg_id(options: Mapping[str, Any], items: Iterable[Mapping[str, Any]]) -> None:
    """Refuse a call's ``msg_id`` if it would make a tenant's later items duplicates of its first.

    ``items`` already include the call's ``options``.
    """
    if (shared := options.get("msg_id")) is None:
        return
    tenants = [str(item.get("partition_key")) for item in items if item["msg_id"] is shared]
    if len(set(tenants)) < len(tenants):
        raise ValidationError(
            "msg_id",
            "Several jobs would share it, so only the first would run. Give each item its own.",
        )


JOB_OPTIONS: Final = tuple(_DECLARED)
ENQUEUE_KEYWORDS: Final = options_with(Trait.KEYWORD)
USING_ONLY: Final = options_without(Trait.KEYWORD)

ITEM_KEYS: Final = ("args", "kwargs", *JOB_OPTIONS)
"""The valid keys of an item in ``.queue(tasks=[...])``."""
