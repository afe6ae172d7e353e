"""Collect the errors in settings, so that they can be reported together."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from vtrr_django.exceptions import ConfigurationError, ValidationError


class Errors:
    """The errors found so far. Each is one line of the final ConfigurationError."""

    def __init__(self) -> None:
        self._errors: list[Exception] = []

    def add(self, message: str) -> None:
        """Record an error."""
        self._errors.append(ConfigurationError(message))

    @contextmanager
    def collect(self) -> Iterator[None]:
        """Record an invalid value that the block reports, and continue after the block."""
        try:
            yield
        except (ConfigurationError, ValidationError) as error:
            self._errors.append(error)

    def raise_if_any(self) -> None:
        """Raise one ConfigurationError with all recorded errors."""
        if not self._errors:
            return
        # Every queue that inherits two conflicting settings reports them.
        combined = ConfigurationError("\n".join(dict.fromkeys(map(str, self._errors))))
        # Keep the traceback of a failed import.
        causes = (error.__cause__ for error in self._errors)
        raise combined from next(
            (candidate for candidate in causes if isinstance(candidate, ImportError)), None
        )


def split(error: ConfigurationError) -> list[str]:
    """Return the separate messages of a combined error. Each starts with its setting's path."""
    return re.split(r"\n(?=VTRR\[)", str(error))


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return a sentence that suggests the closest of the project's own names, or ""."""
    by_lower = {candidate.lower(): candidate for candidate in known}
    close = difflib.get_close_matches(name.lower(), list(by_lower), n=1)
    return f" Did you mean {by_lower[close[0]]!r}?" if close else ""
