"""Convert dataclass messages and their options to items for ``put_all()``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import is_dataclass
from typing import Any

from vtrr_django.domain.chunks import check_total_size, enumerate_limited
from vtrr_django.domain.context.current_tenant import CURRENT, message_tenant
from vtrr_django.domain.payloads.payload import payload_size
from vtrr_django.domain.values import child_path, describe
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.job_options import JOB_OPTIONS, check_shared_msg_id
from vtrr_django.tasks.message_types import encode, message_name

OPTIONS = ("partition_key", *JOB_OPTIONS)


def message_item(message: object, options: Mapping[str, Any], max_bytes: int) -> dict[str, Any]:
    """Convert the arguments of ``publish()``."""
    for name in options:
        if name not in OPTIONS:
            raise TypeError(f"publish() got an unexpected keyword argument {name!r}")
    item = {"task": message_name(type(message)), "kwargs": encode(message, max_bytes=max_bytes)}
    return _with_tenant({**item, **options})


def message_items(
    messages: Iterable[object], options: Mapping[str, Any], max_bytes: int
) -> list[dict[str, Any]]:
    """Convert the arguments of ``publish_many()``."""
    _check_option_names(options, "")
    try:
        messages = iter(messages)
    except TypeError:
        raise ValidationError("messages", f"Must be a list, not {describe(messages)}.") from None
    items, size = [], 0
    for index, entry in enumerate_limited(messages, "messages"):
        path = f"messages[{index}]"
        message, own = entry if isinstance(entry, tuple) and len(entry) == 2 else (entry, {})
        if not isinstance(own, Mapping):
            raise ValidationError(
                path,
                f"The options in a (message, options) pair must be a mapping, not {describe(own)}.",
            )
        if own:
            _check_option_names(own, path)
        if not is_dataclass(type(message)):
            raise ValidationError(
                path, f"A message must be a dataclass instance, not {describe(message)}."
            )
        kwargs = encode(message, path, max_bytes=max_bytes)
        size += payload_size((), kwargs, max_bytes=max_bytes, path=path)
        check_total_size(size, index + 1, "messages")
        item = {"task": message_name(type(message)), "kwargs": kwargs}
        items.append(_with_tenant({**item, **options, **own}))
    check_shared_msg_id(options, items)
    return items


def _with_tenant(item: dict[str, Any]) -> dict[str, Any]:
    return item | {"partition_key": message_tenant(item.get("partition_key", CURRENT))}


def _check_option_names(options: Mapping[str, Any], path: str) -> None:
    unknown = min((str(name) for name in options if name not in OPTIONS), default=None)
    if unknown is not None:
        raise ValidationError(
            child_path(path, unknown),
            f"Unknown option. Valid options: {', '.join(OPTIONS)}.",
        )
