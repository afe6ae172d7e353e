"""Parse a value of ``settings.VTRR`` into frozen values."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from vtrr_django.conf import rates
from vtrr_django.conf.errors import Errors
from vtrr_django.conf.keys import GLOBAL_KEYS, QUEUE_KEYS
from vtrr_django.conf.parsers import Parser
from vtrr_django.conf.queues import combine, conflicts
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
