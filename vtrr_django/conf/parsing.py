"""Parse a value of ``settings.VTRR`` into frozen values, with defaults for each queue."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from vtrr_django.conf import rates
from vtrr_django.conf.errors import Errors
from vtrr_django.conf.keys import (
    CELERY_KEYS,
    ENGINE_OPTIONS,
    GLOBAL_KEYS,
    QUEUE_FIELDS,
    QUEUE_KEYS,
    REDIS_KEYS,
)
from vtrr_django.conf.parsers import Parser
from vtrr_django.conf.unknown_keys import describe_unknown
from vtrr_django.domain.context.propagation import Propagator
from vtrr_django.domain.passwords import safe_repr
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import check_queue_name
from vtrr_django.exceptions import ConfigurationError

DEFAULT_QUEUE: Final = "default"

TenantNames = Mapping[Any, object] | Callable[[list[str]], Mapping[Any, object]]

HeldQueues = Mapping[str, str]
"""The queues of ``make_fair()``, each with the queue whose entry it copies if it has none."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Settings:
    """The parsed ``settings.VTRR``. The settings reference describes each value.

    ``standalone`` is set by the ``vtrr`` command, whose queues are created on demand.
    ``django_tasks`` is whether ``settings.TASKS`` uses ``FairBackend``. ``defaults`` has the
    queue settings that are beside ``QUEUES``.
    """

    queues: Mapping[str, QueueConfig]
    secret: str | tuple[str, ...] | None = field(repr=False)
    allow_loopback: bool
    redact: Callable[..., Any] | None
    metrics_tenants: int
    long_polls: int | None
    tenant_names: TenantNames | None = None
    tenant_scope: Callable[[str], Any] | None = None
    request_tenant: Callable[[Any], Any] | None = None
    context: tuple[Propagator, ...] = ()
    standalone: bool = False
    metrics_tasks: int = 50
    django_tasks: bool = False
    defaults: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)

    @property
    def secrets(self) -> tuple[str, ...]:
        """The accepted secrets. There are two during a rotation."""
        return (self.secret,) if isinstance(self.secret, str) else self.secret or ()


def parse(value: Any, held: HeldQueues | None = None) -> Settings:
    """Parse ``settings.VTRR``.

    Raises:
        ConfigurationError: It is invalid. The message has one line for each error.
    """
    errors, held = Errors(), held or {}
    known = {**QUEUE_KEYS, "RATE": rates.rate_or_name(_rate_names(check_dictionary(value)))}
    top_keys = {**known, **GLOBAL_KEYS, "QUEUES": lambda *_: queue_entries(value)}
    top = _parse_keys(value, top_keys, "VTRR", errors)
    defaults = {key: one for key, one in top.items() if key in known}
    entries, queues = top.get("QUEUES", {DEFAULT_QUEUE: {}}), {}
    for name in {**entries, **held}:
        source = name if name in entries else held[name]
        path, entry = f"VTRR['QUEUES'][{source!r}]", entries.get(source, {})
        with errors.collect():
            check_queue_name(name, path)
        with errors.collect():
            own = _parse_keys(check_dictionary(entry, path), known, path, errors)
            if source != name:
                own.pop("RATE", None)
            inherited = defaults | ({"CELERY_QUEUE": None} if name in held else {})
            config = queues[name] = combine(name, own, inherited, path)
            given, valid = (entry, own) if "MAX_CONCURRENCY" in entry else (value, defaults)
            is_known = "MAX_CONCURRENCY" in valid or "MAX_CONCURRENCY" not in given
            for conflict in conflicts(name, config, knows_concurrency=is_known):
                errors.add(conflict)
    queues = rates.share_by_weight(rates.resolve(queues, top.get("RATES", {})), errors)
    errors.raise_if_any()
    return Settings(
        queues=queues,
        secret=top.get("SECRET"),
        allow_loopback=top.get("ALLOW_LOOPBACK", False),
        redact=top.get("REDACT"),
        metrics_tenants=top.get("METRICS_TENANTS", 0),
        metrics_tasks=top.get("METRICS_TASKS", 50),
        long_polls=top.get("LONG_POLLS"),
        tenant_names=top.get("TENANT_NAMES"),
        tenant_scope=top.get("TENANT_SCOPE"),
        request_tenant=top.get("REQUEST_TENANT"),
        context=top.get("CONTEXT", ()),
        defaults=defaults,
    )


def check_dictionary(value: Any, path: str = "VTRR") -> Mapping[Any, Any]:
    """Return a value, or raise ConfigurationError if it is not a dictionary."""
    if not isinstance(value, Mapping):
        raise ConfigurationError(f"{path}: Must be a dictionary, not {safe_repr(value)}.")
    return value


def queue_entries(value: Mapping[Any, Any]) -> Mapping[Any, Any]:
    """Return the unparsed ``QUEUES``, or raise ConfigurationError if it has no queue."""
    queues = value.get("QUEUES", {DEFAULT_QUEUE: {}})
    if not isinstance(queues, Mapping) or not queues:
        raise ConfigurationError(
            f"VTRR['QUEUES']: Must be a dictionary with at least one queue, not "
            f"{safe_repr(queues)}."
        )
    return queues


def _rate_names(value: Mapping[Any, Any]) -> list[str] | None:
    """Return the names in ``RATES``, or None if that is invalid."""
    with suppress(ConfigurationError):
        return list(rates.named_rates(value.get("RATES", {}), "VTRR['RATES']"))
    return None


def _parse_keys(
    value: Mapping[Any, Any], known: Mapping[str, Parser], path: str, errors: Errors
) -> dict[str, Any]:
    """Return the valid items of ``value``, parsed. Add the others to ``errors``."""
    parsed = {}
    for key, given in value.items():
        where = f"{path}[{key!r}]"
        if key in known:
            with errors.collect():
                parsed[key] = known[key](given, where)
        else:
            errors.add(f"{where}: {describe_unknown(key, known, GLOBAL_KEYS)}")
    return parsed


def combine(
    name: str, own: Mapping[str, Any], defaults: Mapping[str, Any], path: str
) -> QueueConfig:
    """Return a queue's configuration from parsed values. ``path`` is where ``own`` is written."""
    skipped = set(_not_inherited(own, defaults))
    values = {key: one for key, one in defaults.items() if key not in skipped} | dict(own)
    if values.get("CELERY_QUEUE") is True:
        values["CELERY_QUEUE"] = f"vtrr_{name}"
    fields = {key.lower(): one for key, one in values.items() if key in QUEUE_FIELDS}
    return QueueConfig(
        **_implied_defaults(fields) | fields,
        options={key: one for key, one in values.items() if key in ENGINE_OPTIONS},
        paths={key: f"{path if key in own else 'VTRR'}[{key!r}]" for key in values},
    )


def _not_inherited(own: Mapping[str, Any], defaults: Mapping[str, Any]) -> Iterator[str]:
    """Yield the keys that a queue's other settings replace, or make meaningless."""
    values = {**defaults, **own}
    if values.get("ENGINE", "orm") == "orm":
        yield from REDIS_KEYS
    if own.get("CACHE") or own.get("URL"):
        yield from ("CACHE", "URL")
    if not values.get("CELERY_QUEUE"):
        yield from CELERY_KEYS
    if own.get("COMPLETED_RETENTION") == 0:
        yield "PARTITION_RETENTION"


def _implied_defaults(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the defaults that depend on a queue's other settings."""
    defaults: dict[str, Any] = {}
    if fields.get("engine") == "redis":
        defaults["reliable_enqueue"] = True
    if (limit := fields.get("limit")) is not None:
        defaults["prefetch"] = 1  # Prefetched jobs would use up the limit without running.
        if fields.get("celery_queue") or fields.get("reserve"):
            defaults["max_concurrency"] = max(limit, QueueConfig().max_concurrency)
    return defaults


def conflicts(name: str, config: QueueConfig, *, knows_concurrency: bool) -> Iterator[str]:
    """Yield an error for each setting of a queue that contradicts another."""

    def error(key: str, text: str, other: str) -> str:
        """Name the other setting by its path if it is written in another place."""
        path = config.path(name, key)
        where = config.paths.get(other, other)
        is_beside = where == path.removesuffix(f"[{key!r}]") + f"[{other!r}]"
        return f"{path}: {text.format(other if is_beside else where)}"

    reserve, slots, limit = config.reserve, config.max_concurrency, config.limit
    if knows_concurrency and reserve >= slots:
        yield error(
            "RESERVE", f"Must be less than {{}} ({slots}), not {reserve}.", "MAX_CONCURRENCY"
        )
    if limit is not None and reserve >= limit:
        yield error("RESERVE", f"Must be less than {{}} ({limit}), not {reserve}.", "LIMIT")
    is_set = "PARTITION_RETENTION" in config.paths
    if config.completed_retention == 0 and is_set and config.partition_retention:
        text = (
            "{} is 0, so no completed job is recorded. Set that to at least 1, or remove this "
            "setting."
        )
        yield error("PARTITION_RETENTION", text, "COMPLETED_RETENTION")
    soft, hard = config.soft_time_limit, config.time_limit
    if soft is not None and hard is not None and soft >= hard:
        text = f"Must be less than {{}} ({hard:g}), not {soft:g}."
        yield error("SOFT_TIME_LIMIT", text, "TIME_LIMIT")
