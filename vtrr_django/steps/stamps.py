"""Hashes by which a later run recognizes the rows and values that a step has saved.

They are stored, so those of plain data must not change. They run no code of any other value.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from django.db.models import Choices, Model
from django.db.models.fields.files import FieldFile

from vtrr_django.steps.copies import IMMUTABLE, Copy
from vtrr_django.steps.identity import digest


def stamp_of(instance: Model, name: str) -> int:
    """Identify the value of one row's attribute, in any process."""
    value = _text_of(vars(instance).get(name), repr)
    return digest(f"{instance._meta.label} {key_text(instance)} {name} {value}")


def row_stamp_of(instance: Model) -> str:
    """Identify a row, in any process."""
    return str(digest(f"{instance._meta.label} {key_text(instance)}"))


def key_text(instance: Any) -> str:
    """Return a row's primary key as text."""
    parts = tuple(vars(instance).get(field.attname) for field in instance._meta.pk_fields)
    return _text_of(parts if instance._meta.is_composite_pk else parts[0], str)


def _text_of(value: Any, convert: Callable[[object], str]) -> str:
    """Return the text of plain data, or else the pickle of a copy."""
    if issubclass(type(value), FieldFile):
        value = value.name
    if type(value) in IMMUTABLE or issubclass(type(value), Choices) or Copy(value).is_plain:
        with suppress(ValueError, RecursionError):  # It has too many digits or levels.
            return convert(value)
    return str(Copy(value).data)
