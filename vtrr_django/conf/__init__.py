"""Parse ``settings.VTRR`` into frozen values, which are cached until the setting changes."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from django.conf import settings
from django.core.signals import setting_changed

from vtrr_django.conf import parsers, rates
from vtrr_django.conf.errors import Errors, did_you_mean
from vtrr_django.conf.parsers import Parser
from vtrr_django.conf.task_backends import declared_queues, fair_backends
from vtrr_django.conf.unknown_keys import describe_unknown
from vtrr_django.domain.context.propagation import Propagator, check_propagators
from vtrr_django.domain.passwords import safe_repr
from vtrr_django.domain.settings.config import MIN_RETENTION_SECONDS, QueueConfig
from vtrr_django.domain.values import MAX_INT32, check_queue_name
from vtrr_django.exceptions import ConfigurationError, UnknownQueueError

DEFAULT_QUEUE: Final = "default"

ENGINES: Final = parsers.ENGINES

TenantNames = Mapping[Any, object] | Callable[[list[str]], Mapping[Any, object]]

MAX_METRICS_TENANTS = 100
MAX_METRICS_TASKS = 200
"""Each tenant adds three lines per queue to every scrape of ``/metrics``."""

_MAX_LONG_POLLS = 1000
"""Each long poll occupies a server thread, and a connection while it checks for jobs."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Settings:
    """The parsed ``settings.VTRR``. The settings reference describes each value.

    ``standalone`` is set by the ``vtrr`` command, whose queues are created on demand.
    ``django_tasks`` is whether ``settings.TASKS`` uses ``FairBackend``.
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

    @property
    def secrets(self) -> tuple[str, ...]:
        """The accepted secrets. There are two during a rotation."""
        return (self.secret,) if isinstance(self.secret, str) else self.secret or ()


QueueSource = Callable[[Mapping[str, QueueConfig]], Mapping[str, QueueConfig]]

_cache: list[Settings] = []
_declared_cache: list[Settings] = []
_queue_sources: list[QueueSource] = []


def get_settings() -> Settings:
    """Return the parsed settings.

    Raises:
        ConfigurationError: ``settings.VTRR`` is invalid.
    """
    # Threads that parse at the same time must get one object, because engines are compared by it.
    # A result that setting_changed has outdated goes to a list that is no longer used.
    cache = _cache
    if not cache:
        cache.append(_parse_current())
    return cache[0]


def declared_settings() -> Settings:
    """Return the settings for declaring tasks. The values of ``_IMPORTING_KEYS`` may be missing.

    This imports none of the project's modules, which may themselves import the task.

    Raises:
        ConfigurationError: Another value in ``settings.VTRR`` is invalid.
    """
    cache = _cache or _declared_cache
    if not cache:
        value = getattr(settings, "VTRR", {})
        if not isinstance(value, Mapping):
            return get_settings()
        value = _without_imports(_with_task_queues(value))
        value["QUEUES"] = {name: _without_imports(one) for name, one in _queues(value).items()}
        cache.append(replace(parse(value), django_tasks=bool(fair_backends())))
    return cache[0]


def _without_imports(value: Any) -> Any:
    if not isinstance(value, Mapping):
        return value
    return {key: one for key, one in value.items() if key not in _IMPORTING_KEYS}


def get_config(name: str) -> QueueConfig:
    """Return the configuration of one queue.

    Raises:
        UnknownQueueError: The queue is not configured.
        ConfigurationError: ``settings.VTRR`` is invalid.
    """
    queues = get_settings().queues
    try:
        return queues[name]
    except KeyError:
        raise unknown_queue(name, queues) from None


def unknown_queue(name: str, known: Collection[str]) -> UnknownQueueError:
    """Return the error for a name that is not among the known queues."""
    return UnknownQueueError(
        f"Queue {name!r} is not configured.{did_you_mean(name, known)} Add it to "
        f"VTRR['QUEUES'] or use a configured queue: {', '.join(sorted(known))}."
    )


def add_queues(source: QueueSource) -> None:
    """Add the queues that a function returns when it is given those in the settings."""
    _queue_sources.append(source)
    _forget(setting="VTRR")


def default_config() -> QueueConfig:
    """Return the configuration of a queue that has no settings of its own."""
    common = {key: one for key, one in getattr(settings, "VTRR", {}).items() if key in COMMON}
    return parse(common).queues[DEFAULT_QUEUE]


def _parse_current() -> Settings:
    value = getattr(settings, "VTRR", {})
    if isinstance(value, Settings):
        return value
    parsed = parse(_with_task_queues(value))
    queues = dict(parsed.queues)
    for source in _queue_sources:
        queues |= source(parsed.queues)
    return replace(parsed, queues=queues, django_tasks=bool(fair_backends()))


def _with_task_queues(value: Any) -> Any:
    """Unless ``VTRR`` lists its queues, create those that ``settings.TASKS`` names."""
    if not isinstance(value, Mapping) or "QUEUES" in value:
        return value
    names = [name for params in fair_backends() for name in declared_queues(params) or ()]
    return {**value, "QUEUES": {name: {} for name in (DEFAULT_QUEUE, *names)}}


def _forget(*, setting: str, **kwargs: Any) -> None:
    global _cache, _declared_cache  # See get_settings().
    if setting in ("VTRR", "TASKS"):
        _cache, _declared_cache = [], []


setting_changed.connect(_forget, dispatch_uid="vtrr_django.conf")


COMMON: Mapping[str, Parser] = {
    "COST": parsers.choice("weight", "runtime"),
    "ENQUEUE_ON_COMMIT": parsers.boolean,
    "MAX_PAYLOAD_BYTES": parsers.integer(100),
    "MAX_RESULT_BYTES": parsers.integer(100),
    "RESULT_TTL": parsers.seconds(1, optional=True),
    "BATCH_TTL": parsers.seconds(1, optional=True),
    "HISTORY_TTL": parsers.seconds(MIN_RETENTION_SECONDS, optional=True),
}
"""Keys that apply to all queues, and that a queue can override."""

_QUEUE_KEYS: Mapping[str, Parser] = {
    **COMMON,
    "ENGINE": parsers.engine,
    "DATABASE": parsers.text(),
    "CELERY_QUEUE": parsers.text(optional=True),
    "MAX_CONCURRENCY": parsers.integer(1),
    "LEASE_SECONDS": parsers.seconds(1),
    "HEARTBEAT": parsers.boolean,
    "MAX_TIMEOUTS": parsers.integer(1, optional=True),
    "RECLAIM_INTERVAL": parsers.seconds(0.1),
    "RECLAIM_QUEUE": parsers.text(optional=True),
    "LIMIT": parsers.integer(1, MAX_INT32, optional=True),
    "PARTITION_LIMIT": parsers.per_tenant(parsers.integer(1, MAX_INT32, optional=True), "limit"),
    "PARTITION_RATE": parsers.per_tenant(parsers.tenant_rate, "rate"),
    "PARTITION_BACKLOG": parsers.per_tenant(parsers.integer(0, MAX_INT32, optional=True), "limit"),
    "RATE": rates.rate_or_name,
    "RESERVE": parsers.integer(0),
    "TIME_SLICE": parsers.seconds(0, optional=True),
    "SHARES": parsers.shares,
    "COMPLETED_RETENTION": parsers.integer(0, optional=True),
    "FAILED_RETENTION": parsers.integer(0, optional=True),
    "PARTITION_RETENTION": parsers.integer(0, MAX_INT32),
    "RETRY": parsers.retry,
    "RELIABLE_ENQUEUE": parsers.boolean,
    "RERUN_FINISHED_IDS": parsers.boolean,
    "TIME_LIMIT": parsers.seconds(0.001, optional=True),
    "SOFT_TIME_LIMIT": parsers.seconds(0.001, optional=True),
    "PREFETCH": parsers.integer(1),
    "EVENT_LOOP": parsers.event_loop,
    "NOTIFY": parsers.notify,
    "HEALTH_MAX_READY": parsers.integer(0, optional=True),
    "HEALTH_MAX_WAIT": parsers.seconds(1, optional=True),
}

_ENGINE_OPTIONS: Mapping[str, Parser] = {
    "CACHE": parsers.text(optional=True),
    "URL": parsers.url,
    "HASH_TAG": parsers.boolean,
    "MIN_REPLICAS": parsers.integer(0, MAX_INT32),
    "DRAIN_SECONDS": parsers.seconds(0),
}
"""Keys that only some engines or runners read; kept in ``QueueConfig.options``."""

_TOP_KEYS: Mapping[str, Parser] = {
    **COMMON,
    "RATES": rates.named_rates,
    "SECRET": parsers.secret,
    "ALLOW_LOOPBACK": parsers.boolean,
    "REDACT": parsers.function,
    "TENANT_NAMES": parsers.mapping_or_callable,
    "TENANT_SCOPE": parsers.function,
    "REQUEST_TENANT": parsers.function,
    "CONTEXT": check_propagators,
    "METRICS_TENANTS": parsers.integer(0, MAX_METRICS_TENANTS),
    "METRICS_TASKS": parsers.integer(0, MAX_METRICS_TASKS),
    "LONG_POLLS": parsers.integer(0, _MAX_LONG_POLLS, optional=True),
}

_IMPORTING_KEYS: Final = {
    *("REDACT", "TENANT_NAMES", "TENANT_SCOPE", "REQUEST_TENANT", "CONTEXT"),
    *("SHARES", "PARTITION_LIMIT", "PARTITION_RATE", "PARTITION_BACKLOG"),
}
"""Keys whose parsers import dotted paths."""


def parse(value: Any) -> Settings:
    """Parse ``settings.VTRR``.

    Raises:
        ConfigurationError: It is invalid. The message has one line for each error.
    """
    if not isinstance(value, Mapping):
        raise ConfigurationError(f"VTRR: Must be a dictionary, not {safe_repr(value)}.")
    errors = Errors()
    top = _parse_keys(value, {**_TOP_KEYS, "QUEUES": lambda *_: _queues(value)}, "VTRR", errors)
    common = {key: top[key] for key in COMMON if key in top}
    queues = {
        name: _parse_queue(name, queue, common, errors)
        for name, queue in top.get("QUEUES", {DEFAULT_QUEUE: {}}).items()
    }
    if "RATES" in top or "RATES" not in value:  # Otherwise every name would be reported too.
        queues = rates.resolve(queues, top.get("RATES", {}), errors)
        queues = rates.share_by_weight(queues, top.get("QUEUES", {}), errors)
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
    )


def queue_names(value: Any) -> list[Any]:
    """Return the names of the queues in ``settings.VTRR``, without parsing their settings.

    Raises:
        ConfigurationError: ``VTRR`` or its ``QUEUES`` is not a valid dictionary.
    """
    if not isinstance(value, Mapping):
        raise ConfigurationError(f"VTRR: Must be a dictionary, not {safe_repr(value)}.")
    return list(_queues(_with_task_queues(value)))


def _queues(value: Mapping[Any, Any]) -> Mapping[Any, Any]:
    queues = value.get("QUEUES", {DEFAULT_QUEUE: {}})
    if not isinstance(queues, Mapping) or not queues:
        raise ConfigurationError(
            f"VTRR['QUEUES']: Must be a dictionary with at least one queue, not "
            f"{safe_repr(queues)}."
        )
    return queues


def _parse_queue(name: Any, value: Any, common: Mapping[str, Any], errors: Errors) -> QueueConfig:
    """Return a queue's configuration, with defaults in place of the values added to ``errors``."""
    path = f"VTRR['QUEUES'][{name!r}]"
    with errors.collect():
        check_queue_name(name, path)
    if not isinstance(value, Mapping):
        errors.add(f"{path}: Must be a dictionary, not {safe_repr(value)}.")
        return QueueConfig()
    parsed = {**common, **_parse_keys(value, {**_QUEUE_KEYS, **_ENGINE_OPTIONS}, path, errors)}
    fields = {key.lower(): one for key, one in parsed.items() if key in _QUEUE_KEYS}
    options = {key: one for key, one in parsed.items() if key in _ENGINE_OPTIONS}
    config = QueueConfig(**_implied_defaults(fields) | fields, options=options)
    comparable = "MAX_CONCURRENCY" in parsed or "MAX_CONCURRENCY" not in value
    if comparable and config.reserve >= config.max_concurrency:
        errors.add(
            f"{path}['RESERVE']: Must be less than MAX_CONCURRENCY ({config.max_concurrency}), "
            f"not {config.reserve}."
        )
    if config.limit is not None and config.reserve >= config.limit:
        errors.add(
            f"{path}['RESERVE']: Must be less than LIMIT ({config.limit}), not {config.reserve}."
        )
    if config.completed_retention == 0 and parsed.get("PARTITION_RETENTION"):
        errors.add(
            f"{path}['PARTITION_RETENTION']: COMPLETED_RETENTION is 0, so no completed job is "
            "recorded. Set that to at least 1, or remove this setting."
        )
    soft, hard = config.soft_time_limit, config.time_limit
    if soft is not None and hard is not None and soft >= hard:
        errors.add(
            f"{path}['SOFT_TIME_LIMIT']: Must be less than TIME_LIMIT ({hard:g}), not {soft:g}."
        )
    if config.reliable_enqueue and config.engine not in ENGINES:
        errors.add(
            f"{path}['RELIABLE_ENQUEUE']: Only the built-in engines support it, not "
            f"{config.engine!r}."
        )
    return config


def _implied_defaults(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the defaults that depend on a queue's other settings."""
    defaults: dict[str, Any] = {}
    if has_triggers := fields.get("celery_queue") is not None:
        defaults["retry"] = None  # Only Celery's retry options apply.
    if fields.get("engine") == "redis":
        defaults["reliable_enqueue"] = True
    if (limit := fields.get("limit")) is not None:
        defaults["prefetch"] = 1  # Prefetched jobs would use up the limit without running.
        if has_triggers or fields.get("reserve"):
            defaults["max_concurrency"] = max(limit, QueueConfig().max_concurrency)
    return defaults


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
            problem = describe_unknown(key, known, _TOP_KEYS, [*_QUEUE_KEYS, *_ENGINE_OPTIONS])
            errors.add(f"{where}: {problem}")
    return parsed
