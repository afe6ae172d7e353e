"""Find the message type and fields in a liteworks payload."""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ValidationError

TYPE_KEYS: Final = ("type", "__type__", "message_type", "msg_type", "task")
DATA_KEYS: Final = ("data", "payload", "kwargs", "message", "fields", "body")
INLINE_TYPE_KEY: Final = "__type__"
"""No dataclass has this field, so it can appear among the fields."""


class Message(NamedTuple):
    """A payload's message type, if it has one, and its fields."""

    type_name: str | None
    data: dict[str, Any]


def read_object(text: str) -> dict[str, Any]:
    """Parse a payload as a JSON object."""
    try:
        body = json.loads(text)
    except RecursionError:
        raise ValidationError("payload", "The JSON is nested too deeply.") from None
    except ValueError as error:
        raise ValidationError("payload", f"Invalid JSON: {error}.") from None
    if not isinstance(body, dict):
        raise ValidationError("payload", f"Must be a JSON object, not {describe(body)}.")
    return body


@dataclass(frozen=True, slots=True)
class Envelope:
    """The payload keys that hold the message's type and fields. None means to detect the key."""

    type_key: str | None = None
    data_key: str | None = None

    def unwrap(self, body: dict[str, Any], own_fields: Collection[str] = ()) -> Message:
        """Return a payload's message. Keys in ``own_fields`` aren't detected as envelope keys."""
        if self.type_key is not None:
            name = body.get(self.type_key)
            if not isinstance(name, str):
                raise _missing_key(body, f"There is no message type under {self.type_key!r}.")
            return Message(name, self._data(body, self.type_key))
        keys = [key for key in TYPE_KEYS if isinstance(body.get(key), str)]
        keys = [key for key in keys if key not in own_fields]
        if self.data_key is not None:
            return Message(body[keys[0]] if keys else None, self._data(body))
        if len(keys) == 1:
            wrapped = _holds_data(body, keys[0]) and not own_fields & body.keys()
            if wrapped or keys[0] == INLINE_TYPE_KEY:
                return Message(body[keys[0]], self._data(body, keys[0]))
        return Message(None, body)

    def _data(self, body: dict[str, Any], type_key: str = "") -> dict[str, Any]:
        if self.data_key is None:
            rest = {key: value for key, value in body.items() if key != type_key}
            return next(iter(rest.values())) if _holds_data(body, type_key) else rest
        data = body.get(self.data_key)
        if not isinstance(data, dict):
            raise _missing_key(body, f"There is no object under {self.data_key!r}.")
        return data


def _missing_key(body: dict[str, Any], problem: str) -> ValidationError:
    hint = "Specify the keys with --type-key and --data-key."
    return ValidationError("payload", f"{problem} The payload has {describe_keys(body)}. {hint}")


def _holds_data(body: dict[str, Any], type_key: str) -> bool:
    """Return whether the payload's only key besides the type holds the fields."""
    rest = body.keys() - {type_key}
    return len(body) == 2 and rest <= set(DATA_KEYS) and isinstance(body[rest.pop()], dict)


def describe_keys(body: dict[str, Any]) -> str:
    """List a payload's keys for an error message."""
    keys = list(body)
    more = f" and {len(keys) - 8} more" if len(keys) > 8 else ""
    shown = ", ".join(describe(key) for key in keys[:8])
    return f"the {'key' if len(keys) == 1 else 'keys'} {shown}{more}" if keys else "no keys"
