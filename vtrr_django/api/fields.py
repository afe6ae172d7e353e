"""Request field types. Each field validates a JSON value and provides its OpenAPI schema.

Django's form fields don't fit: they coerce types, ignore unknown keys and can't be nested.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from datetime import datetime
from typing import Any

from vtrr_django.api.schema import Schema, doc, nullable
from vtrr_django.domain import values
from vtrr_django.domain.hints import name_hint
from vtrr_django.domain.http.protocol import time_from_text
from vtrr_django.domain.values import child_path, describe
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.codecs import kind_of

_SURROGATE = re.compile("[\ud800-\udfff]")

Cleaner = Callable[[Any, str], Any]
"""Takes a value and its path. Returns the cleaned value or raises ``ValidationError``."""


def unchecked(value: Any, path: str) -> Any:
    """Accept a value that is validated later."""
    return value


class Field:
    """A schema and the function that enforces it."""

    def __init__(self, schema: Schema, clean: Cleaner = unchecked, description: str = "") -> None:
        self.schema = doc(schema, description) if description else schema
        self.clean = clean


class NotNull(Field):
    """An optional field for which ``null`` is invalid. An :class:`Object` passes it on as None."""


class Object(Field):
    """An object that rejects unknown keys. Optional fields that are ``null`` are left out."""

    def __init__(self, required: Collection[str] = (), /, **fields: Field) -> None:
        self.fields = fields
        self.required = required
        self._nullable = {
            name
            for name, field in fields.items()
            if name not in required and not isinstance(field, NotNull)
        }
        properties = {
            name: nullable(field.schema) if name in self._nullable else field.schema
            for name, field in fields.items()
        }
        schema = {"type": "object", "required": list(required), "properties": properties}
        super().__init__(schema | {"additionalProperties": False}, self._clean)

    def _clean(self, data: Any, path: str) -> dict[str, Any]:
        if not isinstance(data, dict):
            raise ValidationError(path, f"Must be an object, not {describe(data)}.")
        self.check_keys(data, path)
        prefix = f"{path}." if path else ""
        cleaned = {}
        for name, field in self.fields.items():
            if name not in data:
                if name in self.required:
                    raise ValidationError(prefix + name, "This field is required.")
            elif data[name] is not None or name not in self._nullable:
                cleaned[name] = field.clean(data[name], prefix + name)
        return cleaned

    def check_keys(self, data: dict[str, Any], path: str) -> None:
        """Reject unknown keys."""
        for name in data:
            if name not in self.fields:
                keys = ", ".join(self.fields)
                hint = f"Valid keys: {keys}." if keys else "This route takes none."
                hint += name_hint(name, self.fields)
                raise ValidationError(child_path(path, name), f"Unknown key. {hint}")


def one_of(*options: Field, select: Callable[[Any], Field]) -> Field:
    """Return a field with several forms. ``select`` picks the form of a value."""
    schema = {"oneOf": [option.schema for option in options]}
    return Field(schema, lambda value, path: select(value).clean(value, path))


def of_type(schema: Schema, description: str) -> Field:
    """Return a field that checks only a value's JSON type. Its contents are validated later."""
    kinds = [schema["type"]] if isinstance(schema["type"], str) else schema["type"]

    def clean(value: Any, path: str) -> Any:
        if kind_of(value) not in kinds:
            raise ValidationError(
                path, f"Must be a JSON {' or '.join(kinds)}, not {describe(value)}."
            )
        return value

    return Field(schema, clean, description)


def array(item: Field, minimum: int, maximum: int, description: str) -> Field:
    """Return a list field with ``minimum`` to ``maximum`` items."""

    def clean(value: Any, path: str) -> list[Any]:
        if not isinstance(value, list) or not minimum <= len(value) <= maximum:
            actual = f"{len(value):,}" if isinstance(value, list) else describe(value)
            raise ValidationError(
                path, f"Must be a list of {minimum:,} to {maximum:,} items, not {actual}."
            )
        return [item.clean(entry, f"{path}[{index}]") for index, entry in enumerate(value)]

    schema = {"type": "array", "items": item.schema, "minItems": minimum, "maxItems": maximum}
    return Field(schema, clean, description)


def boolean(description: str) -> Field:
    """Return a field for true or false."""

    def clean(value: Any, path: str) -> bool:
        if not isinstance(value, bool):
            raise ValidationError(path, f"Must be true or false, not {describe(value)}.")
        return value

    return Field({"type": "boolean"}, clean, description)


def integer(minimum: int, maximum: int, description: str, **keywords: Any) -> Field:
    """Return an integer field. As in JSON Schema, 2.0 is an integer."""

    def clean(value: Any, path: str) -> int:
        if isinstance(value, float) and value.is_integer():
            value = int(value)
        return values.check_integer(value, path, minimum, maximum)

    schema = {"type": "integer", "minimum": minimum, "maximum": maximum, **keywords}
    return Field(schema, clean, description)


def seconds(description: str, minimum: float = 0, maximum: float = values.MAX_DELAY) -> Field:
    """Return a duration field."""
    return Field(
        {"type": "number", "minimum": minimum, "maximum": maximum},
        lambda value, path: values.check_number(value, path, minimum, maximum),
        description,
    )


def text(description: str, minimum: int = 0, maximum: int = 1_000_000) -> Field:
    """Return a field for a string of ``minimum`` to ``maximum`` valid Unicode characters."""

    def clean(value: Any, path: str) -> str:
        if not isinstance(value, str) or not minimum <= len(value) <= maximum:
            actual = f"{len(value):,} characters" if isinstance(value, str) else describe(value)
            raise ValidationError(
                path, f"Must be a string of {minimum} to {maximum:,} characters, not {actual}."
            )
        if match := _SURROGATE.search(value):
            raise ValidationError(
                path, f"Contains invalid Unicode ({match[0]!r}) at position {match.start()}."
            )
        return value

    min_length = {"minLength": minimum} if minimum else {}
    return Field({"type": "string", **min_length, "maxLength": maximum}, clean, description)


def choice(choices: Collection[str], description: str = "", **keywords: Any) -> Field:
    """Return a field that accepts one of several strings."""

    def clean(value: Any, path: str) -> str:
        if not isinstance(value, str) or value not in choices:
            raise ValidationError(
                path, f"Must be one of {', '.join(choices)}, not {describe(value)}."
            )
        return value

    return Field({"enum": list(choices), **keywords}, clean, description)


def timestamp(description: str) -> Field:
    """Return a field for a Unix time or an ISO 8601 timestamp with a UTC offset."""
    string = text(description, maximum=100)

    def clean(value: Any, path: str) -> datetime:
        if type(value) not in (int, float):
            string.clean(value, path)
            try:
                value = time_from_text(value)
            except (ValueError, OverflowError):
                raise ValidationError(
                    path,
                    "Must be a timestamp with a UTC offset, such as 2026-11-30T12:00:00Z, not "
                    f"{describe(value)}.",
                ) from None
        return values.check_due_at(value, path)

    schema = {
        "type": ["string", "number"],
        "format": "date-time",
        "pattern": "^(19[7-9][0-9]|20[0-9][0-9]|21[0-9][0-9])-",
        "minimum": 0,
        "exclusiveMaximum": values.END_OF_DUE_YEARS,
    }
    return Field(schema, clean, description)
