"""Validate the options of locks, and fill in a lock's name from a job's arguments."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from inspect import Parameter, Signature
from string import Formatter
from typing import Any, Final

from vtrr_django.domain import values
from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.unique_options import check_unique_on

MAX_LOCK_LIMIT: Final = 1000

_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def check_lock_limit(value: object, path: str) -> int:
    """Return how many jobs may hold a lock at once."""
    return values.check_integer(value, path, 1, MAX_LOCK_LIMIT)


def check_combination(has_lock: bool, limit: int, ordered: bool, prefix: str = "") -> None:
    """Reject options that would have no effect, or that contradict each other."""
    if not has_lock and (ordered or limit != 1):
        path = prefix + ("ordered" if ordered else "lock_limit")
        raise ValidationError(path, "Also specify lock.")
    if ordered and limit != 1:
        problem = f"Ordered jobs run one at a time, so it must be 1, not {limit:,}."
        raise ValidationError(prefix + "lock_limit", problem)


def template_fields(template: str) -> list[str]:
    """Return the parameters that a decorator's ``lock`` names, or raise a ValidationError."""
    try:
        parts = [part[1:] for part in Formatter().parse(template) if part[1] is not None]
    except ValueError as error:
        raise ValidationError("lock", f"{describe(template)} is invalid: {error}.") from None
    if any(spec or conversion or not str(name).isidentifier() for name, spec, conversion in parts):
        raise ValidationError(
            "lock",
            f'Braces must contain only the name of a parameter, as in "document/{{document_id}}", '
            f"not {describe(template)}. For other names, use task.using(lock=...).",
        )
    return [str(name) for name, _, _ in parts]


def check_template(template: str | None, signature: Signature) -> None:
    """Raise a ValidationError if a decorator's ``lock`` doesn't fit the task's parameters."""
    for name in check_unique_on(template_fields(template or ""), "lock", signature):
        if name in signature.parameters and signature.parameters[name].kind in _VARIADIC:
            raise ValidationError("lock", f"The parameter {name!r} can have several values.")


def as_template(name: str) -> str:
    """Return the template that results in exactly this name."""
    return name.replace("{", "{{").replace("}", "}}")


def fill_template(
    template: str,
    signature: Signature | None,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    path: str,
) -> str:
    """Return the name of a call's lock. Errors don't quote arguments, which may be secret."""
    parameters = [] if signature is None else list(signature.parameters.values())
    named = {one.name: one.default for one in parameters if one.default is not one.empty}
    named |= kwargs
    named |= zip((one.name for one in parameters if one.kind in _POSITIONAL), args, strict=False)
    texts = {}
    for name in template_fields(template):
        if name not in named:
            raise ValidationError(path, f"{describe(template)} needs the argument {name!r}.")
        texts[name] = values.as_text(values.simplify(named[name]))
        if not isinstance(texts[name], str):
            raise ValidationError(
                path,
                f"{describe(template)} needs a string, an integer or a UUID as {name!r}, not "
                f"{values.type_name(named[name])}.",
            )
    return values.check_lock_name(template.format_map(texts), path)
