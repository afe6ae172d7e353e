"""One parser for each kind of setting.

A parser takes a value and its path, and returns the clean value or raises ConfigurationError or
ValidationError. Numbers, booleans and choices can be strings, as they are in the environment.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from django.utils.module_loading import import_string

from vtrr_django.conf.errors import Errors
from vtrr_django.conf.numbers import AmbiguousNumberError, Number, parse_number
from vtrr_django.domain.passwords import has_credentials, safe_repr
from vtrr_django.domain.settings.per_tenant import varies
from vtrr_django.domain.settings.rates import Rate, check_queue_rate, check_rate
from vtrr_django.domain.settings.retry import BACKOFFS, RetryPolicy
from vtrr_django.domain.values import (
    MAX_INT32,
    as_seconds,
    check_delay,
    check_partition_key,
    check_share,
    child_path,
    describe_kind,
)
from vtrr_django.exceptions import ConfigurationError

Parser = Callable[[Any, str], Any]

ENGINES: Final[Mapping[str, str]] = {
    "orm": "vtrr_django.engines.sql.engine.SQLEngine",
    "redis": "vtrr_django.engines.redis.engine.RedisEngine",
}
"""The class for each value of ``ENGINE``."""

_MOST_SECONDS = 10 * 365 * 24 * 3600

_DOTTED_PATH = re.compile(r"[^\W\d]\w*(\.\w+)+")


def _word(value: Any) -> str | None:
    return value.strip().lower() if isinstance(value, str) else None


def is_none(value: Any) -> bool:
    """Return whether a setting is None, or a word for it."""
    # An empty string is not None: it could also mean "use the default".
    return value is None or _word(value) in {"none", "null"}


def _number(value: Any, path: str, kind: type[Number]) -> Any:
    """Convert a numeric string. Return any other value unchanged, for the caller to check."""
    if not isinstance(value, str):
        return value
    try:
        return parse_number(value, kind)
    except AmbiguousNumberError as error:
        raise ConfigurationError(f"{path}: {error}") from error
    except ValueError:
        return value


def boolean(value: Any, path: str) -> bool:
    """Parse a boolean."""
    if value is True or _word(value) in {"true", "yes", "on", "1"}:
        return True
    if value is False or _word(value) in {"false", "no", "off", "0"}:
        return False
    raise ConfigurationError(f"{path}: Must be True or False, not {safe_repr(value)}.")


def notify(value: Any, path: str) -> bool | str:
    """Parse a boolean or "always"."""
    try:
        return "always" if _word(value) == "always" else boolean(value, path)
    except ConfigurationError:
        raise ConfigurationError(
            f"{path}: Must be True, False or 'always', not {safe_repr(value)}."
        ) from None


def integer(
    minimum: int, maximum: float = math.inf, *, optional: bool = False
) -> Callable[[Any, str], int | None]:
    """Return a parser for integers in a range."""
    bounds = f"of at least {minimum}" if maximum == math.inf else f"from {minimum} to {maximum:,}"

    def parse_integer(value: Any, path: str) -> int | None:
        if optional and is_none(value):
            return None
        value = _number(value, path, int)
        whole = isinstance(value, int) and not isinstance(value, bool)
        if not whole or not minimum <= value <= maximum:
            none_or = "None or " if optional else ""
            raise ConfigurationError(
                f"{path}: Must be {none_or}an integer {bounds}, not {safe_repr(value)}."
            )
        return value  # type: ignore[no-any-return]

    return parse_integer


def seconds(minimum: float, *, optional: bool = False) -> Callable[[Any, str], float | None]:
    """Return a parser for a number of seconds or a timedelta."""

    def parse_seconds(value: Any, path: str) -> float | None:
        if optional and is_none(value):
            return None
        given = as_seconds(_number(value, path, float))
        number = isinstance(given, (int, float)) and not isinstance(given, bool)
        if not number or not minimum <= given <= _MOST_SECONDS:
            none_or = "None or " if optional else ""
            raise ConfigurationError(
                f"{path}: Must be {none_or}a number of seconds from {minimum:g} to "
                f"{_MOST_SECONDS:,}, not {safe_repr(value)}."
            )
        return float(given)

    return parse_seconds


def text(*, optional: bool = False) -> Callable[[Any, str], str | None]:
    """Return a parser for names, which other messages show."""

    def parse_text(value: Any, path: str) -> str | None:
        if value is None and optional:
            return None
        if not isinstance(value, str) or not value:
            none_or = "None or " if optional else ""
            raise ConfigurationError(
                f"{path}: Must be {none_or}a non-empty string, not {safe_repr(value)}."
            )
        _refuse_credentials(value, path)
        return value

    return parse_text


def celery_queue(value: Any, path: str) -> str | bool | None:
    """Parse a name, True for the queue's default name, or None or False for no Celery queue."""
    with suppress(ConfigurationError):
        return boolean(value, path) or None
    if value is None or (isinstance(value, str) and value):
        return text(optional=True)(value, path)
    raise ConfigurationError(
        f"{path}: Must be True, False, None or a non-empty string, not {safe_repr(value)}."
    )


def _refuse_credentials(name: str, path: str) -> None:
    if has_credentials(name):
        raise ConfigurationError(
            f"{path}: Must be a name, not an address. Set a Redis server's address in the queue's "
            "URL, and a database's in DATABASES."
        )


def url(value: Any, path: str) -> str | None:
    """Parse a URL or None. The error doesn't show the value, which may contain a password."""
    if value is None or (isinstance(value, str) and value):
        return value
    given = "an empty one" if value == "" else describe_kind(value)
    raise ConfigurationError(f"{path}: Must be None or a non-empty string, not {given}.")


def choice(*choices: str) -> Parser:
    """Return a parser for one of several lowercase words, given in any case."""
    expected = f"{', '.join(map(repr, choices[:-1]))} or {choices[-1]!r}"

    def parse_choice(value: Any, path: str) -> str | None:
        if _word(value) not in choices:
            raise ConfigurationError(f"{path}: Must be {expected}, not {safe_repr(value)}.")
        return _word(value)

    return parse_choice


event_loop = choice("job", "shared")
engine = choice(*ENGINES)


def mapping_or_callable(value: Any, path: str) -> Any:
    """Parse a mapping, a callable, the dotted path of either, or None."""
    if isinstance(value, str):
        return mapping_or_callable(_import(value, path), path)
    if value is None or callable(value) or isinstance(value, Mapping):
        return value
    raise ConfigurationError(
        f"{path}: Must be a dictionary, a callable or the dotted path of either, not "
        f"{safe_repr(value)}."
    )


def shares(value: Any, path: str) -> Any:
    """Parse shares by tenant key, or a callable that returns them."""
    return _by_tenant(mapping_or_callable(value, path), path, _share, "share")


def _share(value: Any, path: str) -> float:
    return check_share(_number(value, path, float), path)


def per_tenant(parse: Parser, noun: str) -> Parser:
    """Return a parser for one value, values by tenant key, or a callable that returns them."""

    def parse_per_tenant(value: Any, path: str) -> Any:
        if isinstance(value, str) and _DOTTED_PATH.fullmatch(value.strip()):
            value = _import(value, path)
        return _by_tenant(value, path, parse, noun) if varies(value) else parse(value, path)

    return parse_per_tenant


def _by_tenant(value: Any, path: str, parse: Parser, noun: str) -> Any:
    if value is None or callable(value):
        return value
    errors, parsed = Errors(), dict[str, Any]()
    for given_key, given in value.items():
        where = f"{path}[{given_key!r}]"
        with errors.collect():
            key = check_partition_key(given_key, where, required=False)
            one = parse(given, where)
            if parsed.setdefault(key, one) != one:  # Such as 7 and "7".
                errors.add(f"{where}: Tenant {key!r} already has a different {noun}.")
    errors.raise_if_any()
    return parsed


def rate(value: Any, path: str) -> Rate | None:
    """Parse a queue's rate, or None."""
    return None if is_none(value) else check_queue_rate(value, path)


def tenant_rate(value: Any, path: str) -> Rate | None:
    """Parse a tenant's rate, or None."""
    return None if is_none(value) else check_rate(value, path)


def _delay(value: Any, path: str) -> float:
    return check_delay(_number(value, path, float), path)


_RETRY_KEYS: Mapping[str, Parser] = {
    "max_retries": integer(0, MAX_INT32, optional=True),
    "backoff": choice(*BACKOFFS),
    "base_delay": _delay,
    "max_delay": _delay,
    "jitter": boolean,
}


def retry(value: Any, path: str) -> RetryPolicy | None:
    """Parse a RetryPolicy, a dictionary of its arguments, or None."""
    if is_none(value):
        return None
    if isinstance(value, RetryPolicy):
        return value
    if not isinstance(value, Mapping):
        raise ConfigurationError(
            f"{path}: Must be a dictionary, a RetryPolicy or None, not {safe_repr(value)}."
        )
    errors, parsed = Errors(), {}
    for key, given in value.items():
        with errors.collect():
            if key not in _RETRY_KEYS:
                RetryPolicy.from_mapping({key: given}, path)  # Raises, and suggests a valid key.
            parsed[key] = _RETRY_KEYS[key](given, child_path(path, key))
    errors.raise_if_any()
    return RetryPolicy(**parsed)


def function(value: Any, path: str) -> Callable[..., Any] | None:
    """Parse a callable, its dotted path, or None."""
    if isinstance(value, str):
        value = _import(value, path)
    if value is not None and not callable(value):
        raise ConfigurationError(
            f"{path}: Must be a callable, its dotted path or None, not {safe_repr(value)}."
        )
    return value  # type: ignore[no-any-return]


def secret(value: Any, path: str) -> str | tuple[str, ...] | None:
    """Parse one secret, a list of up to two, or None."""
    if value is None or (isinstance(value, str) and value):
        return value
    pair = isinstance(value, (list, tuple)) and 1 <= len(value) <= 2
    if pair and all(isinstance(one, str) and one for one in value):
        return tuple(value)
    if value == "":
        raise ConfigurationError(f"{path}: The secret is empty. Set a secret, or use None.")
    # The value is not shown: it is a secret.
    raise ConfigurationError(
        f"{path}: Must be a non-empty string, a list of one or two non-empty strings, or None."
    )


def _import(path: str, where: str) -> Any:
    _refuse_credentials(path, where)
    try:
        return import_string(path.strip())
    except ImportError as error:
        raise ConfigurationError(
            f"{where}: Could not import {path!r} ({error}). Check the dotted path."
        ) from error
