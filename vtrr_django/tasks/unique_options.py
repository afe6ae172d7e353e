"""Validate the options of unique jobs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set
from inspect import Parameter, Signature
from typing import Literal, TypeAlias

from vtrr_django.domain.job.unique_keys import PREFIXES
from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ValidationError

Unique: TypeAlias = Literal["until_started", "until_finished", False]


def check_unique(value: object, path: str) -> str:
    """Validate the ``unique`` option and return it, or "" for None and False."""
    if value is None or value is False:
        return ""
    if not (isinstance(value, str) and value in PREFIXES):
        raise ValidationError(
            path, f'Must be "until_started", "until_finished" or False, not {describe(value)}.'
        )
    return value


def check_unique_on(value: object, path: str, signature: Signature | None) -> tuple[str, ...]:
    """Validate and return ``unique_on``, the parameters whose values identify a unique job."""
    names = [value] if isinstance(value, str) else value
    if not (isinstance(names, Sequence | Set) and all(isinstance(name, str) for name in names)):
        raise ValidationError(path, f"Must be a list of parameter names, not {describe(value)}.")
    known = {} if signature is None else signature.parameters
    if signature is not None and not _takes_any_keyword(known.values()):
        for name in names:
            if name not in known:
                problem = f"The task has no parameter {describe(name)}. Its parameters are"
                raise ValidationError(path, f"{problem}: {', '.join(known) or 'none'}.")
    return tuple(names)


def _takes_any_keyword(parameters: Iterable[Parameter]) -> bool:
    return any(parameter.kind is Parameter.VAR_KEYWORD for parameter in parameters)
