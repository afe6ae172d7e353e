"""Retry limits and backoff."""

from __future__ import annotations

import math
import random as _random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from typing import TYPE_CHECKING, Any, Literal, Self, get_args

from vtrr_django.domain.hints import name_hint
from vtrr_django.domain.values import (
    MAX_INT32,
    Duration,
    as_seconds,
    check_delay,
    check_integer,
    child_path,
    describe,
)
from vtrr_django.exceptions import ConfigurationError, ValidationError

Backoff = Literal["exponential", "linear", "constant"]
BACKOFFS: tuple[str, ...] = get_args(Backoff)


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Controls how often and how soon a job is retried after an exception.

    Args:
        max_retries: The number of retries after the first attempt. None means no limit.
        backoff: ``"exponential"``, ``"linear"`` or ``"constant"``.
        base_delay: The delay before the first retry, in seconds or as a timedelta, up to ten years.
        max_delay: The maximum delay, up to ten years. It also caps ``base_delay``.
        jitter: Whether to pick a random delay between 0 and the calculated one, so that jobs
            that fail together don't retry together.

    Raises:
        ValidationError: A value has the wrong type or is out of range.
    """

    max_retries: int | None = 3
    backoff: Backoff = "exponential"
    base_delay: float = 5.0
    max_delay: float = 300.0
    jitter: bool = True

    if TYPE_CHECKING:  # the arguments can be timedeltas, but the attributes are always seconds

        def __init__(
            self,
            max_retries: int | None = 3,
            backoff: Backoff = "exponential",
            base_delay: Duration = 5.0,
            max_delay: Duration = 300.0,
            jitter: bool = True,
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.max_retries is not None:
            check_integer(self.max_retries, "max_retries", 0, MAX_INT32)
        if self.backoff not in BACKOFFS:
            expected = ", ".join(repr(name) for name in BACKOFFS)
            raise ValidationError(
                "backoff", f"Must be one of {expected}, not {describe(self.backoff)}."
            )
        for name in ("base_delay", "max_delay"):
            object.__setattr__(self, name, as_seconds(getattr(self, name)))
            check_delay(getattr(self, name), name)
        if not isinstance(self.jitter, bool):
            raise ValidationError("jitter", f"Must be True or False, not {describe(self.jitter)}.")

    def allows(self, delivery_count: int) -> bool:
        """Return whether another retry is allowed after ``delivery_count`` retries."""
        return self.max_retries is None or delivery_count < self.max_retries

    def delay(self, attempt: int, *, random: Callable[[], float] = _random.random) -> float:
        """Return the number of seconds to wait before the next retry.

        The delay is ``base_delay`` times ``2**attempt`` (exponential), ``attempt + 1`` (linear)
        or 1 (constant), up to ``max_delay``. The jitter is "Full Jitter" from Marc Brooker,
        "Exponential Backoff And Jitter", AWS Architecture Blog, 2015.

        Args:
            attempt: The number of retries so far, which is the job's ``delivery_count``.
            random: A function that returns a float in the range [0, 1).

        Raises:
            ValidationError: ``attempt`` is not a non-negative integer.
        """
        check_integer(attempt, "attempt", 0, MAX_INT32)
        seconds = self._capped_delay(attempt)
        return seconds * random() if self.jitter else seconds

    def _capped_delay(self, attempt: int) -> float:
        base, cap = float(self.base_delay), float(self.max_delay)
        if not base or not cap:
            return 0.0
        if self.backoff == "exponential":
            # Compare exponents first: 2.0**5000 would overflow on its way to the cap.
            over = attempt >= math.log2(cap) - math.log2(base)
            return cap if over else min(cap, math.ldexp(base, attempt))
        return min(cap, base * (attempt + 1) if self.backoff == "linear" else base)

    @classmethod
    def from_mapping(cls, mapping: Mapping[str, Any], path: str) -> Self:
        """Create a policy from a settings dict, using defaults for missing keys.

        Args:
            mapping: The constructor's keyword arguments.
            path: The name of the setting, for error messages.

        Raises:
            ConfigurationError: A key is unknown or a value is invalid.
        """
        if not isinstance(mapping, Mapping):
            raise ConfigurationError(f"{path}: Must be a dict, not {describe(mapping)}.")
        names = [field.name for field in fields(cls)]
        for name in mapping:
            if name not in names:
                hint = name_hint(name, names) or f" Valid keys are {', '.join(names)}."
                raise ConfigurationError(f"{path}: Unknown key {describe(name)}.{hint}")
        try:
            return cls(**mapping)
        except ValidationError as exc:
            raise ConfigurationError(f"{child_path(path, exc.path)}: {exc.problem}") from exc
