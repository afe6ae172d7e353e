"""Parse ``RATES`` and ``RATE``, and find the queues that share each rate."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from vtrr_django.conf import parsers
from vtrr_django.conf.errors import Errors, did_you_mean
from vtrr_django.conf.numbers import AmbiguousNumberError, parse_number
from vtrr_django.domain.settings.config import QueueConfig, QueueRate
from vtrr_django.domain.settings.rates import Rate
from vtrr_django.domain.values import check_queue_name
from vtrr_django.exceptions import ConfigurationError

_ONE_COMMA = re.compile(r"(?<![\d.,_])\d+,\d+(?![\d.,_])")


def named_rates(value: Any, path: str) -> dict[str, Rate | None]:
    """Parse rates by name."""
    if not isinstance(value, Mapping):
        raise ConfigurationError(
            f"{path}: Must be a dictionary such as {{'ocr-api': '5/s'}}, not {value!r}."
        )
    errors, parsed = Errors(), {}
    for name, given in value.items():
        where = f"{path}[{name!r}]"
        with errors.collect():
            parsed[check_queue_name(name, where)] = parsers.rate(given, where)
    errors.raise_if_any()
    return parsed


def rate_or_name(names: Collection[str] | None) -> parsers.Parser:
    """Return a parser for a rate, None, or one of these names. Without them, any name is valid."""

    def parse_rate(value: Any, path: str) -> Rate | str | None:
        if isinstance(value, str):
            is_name = value[:1].isalpha() and not parsers.is_none(value)
            if is_name if names is None else value in names:
                return value
            if is_name:
                hint = did_you_mean(value, names or ())
                raise ConfigurationError(f"{path}: {value!r} is not in VTRR['RATES'].{hint}")
        return parsers.rate(value, path)

    return parse_rate


def resolve(
    queues: Mapping[str, QueueConfig], named: Mapping[str, Rate | None]
) -> dict[str, QueueConfig]:
    """Replace each queue's ``RATE``, which is a rate or a name, with a ``QueueRate``."""
    given: dict[str, Any] = {name: config.rate for name, config in queues.items()}
    resolved = dict(queues)
    for name, value in given.items():
        rate, bucket, sharing = value, f"queue:{name}", [name]
        if isinstance(value, str):
            rate, bucket = named.get(value), f"rate:{value}"
            sharing = sorted(other for other in given if given[other] == value)
        database = queues[sharing[0]].database
        shared = None if rate is None else QueueRate(rate, bucket, database, tuple(sharing))
        resolved[name] = replace(queues[name], rate=shared)
    return resolved


def share_by_weight(queues: Mapping[str, QueueConfig], errors: Errors) -> dict[str, QueueConfig]:
    """Override the global ``COST`` where a rate is by weight, so that tenants share its tokens."""
    changed = {}
    for name, config in queues.items():
        if config.rate is not None and config.rate.rate.by_weight and config.cost != "weight":
            changed[name] = replace(config, cost="weight")
            if config.has_own("COST"):
                errors.add(
                    f"{config.path(name, 'COST')}: Must be 'weight' because the RATE is by "
                    "weight. With 'runtime', the tenant with the largest jobs would get most of it."
                )
    return {**queues, **changed}


def comma_spellings(text: str) -> list[str]:
    """Return both meanings of a rate such as "1,500/h" for a user who writes decimal commas."""
    for number in _ONE_COMMA.finditer(text.lower().partition("burst")[0]):
        try:
            parse_number(number[0], float)
        except AmbiguousNumberError as error:
            return [text[: number.start()] + one + text[number.end() :] for one in error.spellings]
    return []
