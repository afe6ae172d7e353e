"""Choose the reader for the ``items`` of a loop."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterable, Iterable
from enum import EnumType
from typing import Any

from django.db.models import QuerySet
from django.db.models.manager import BaseManager

from vtrr_django.domain.values import describe_kind
from vtrr_django.steps.readers.base import ItemReader, LoopCall
from vtrr_django.steps.readers.elements import Elements, sorted_set
from vtrr_django.steps.readers.pages import Pages
from vtrr_django.steps.readers.querysets import queryset_reader
from vtrr_django.steps.records import refuse


def reader_of(call: LoopCall, items: Any) -> ItemReader:
    """Return the object that fetches ``items`` for ``iterate()``, or raise ValidationError."""
    rows = items.all() if isinstance(items, BaseManager) else items
    if isinstance(rows, QuerySet):
        return queryset_reader(call, rows)
    if inspect.isgeneratorfunction(items) or inspect.isasyncgenfunction(items):
        refuse(call.name, "Call the generator function, and pass its result.")
    if callable(items) and not isinstance(items, EnumType):
        return Pages(call, items)
    if isinstance(items, (set, frozenset)):
        return Elements(call, sorted_set(call.name, items))
    if not (isinstance(items, (Iterable, AsyncIterable)) or hasattr(items, "__getitem__")):
        kind = describe_kind(items)
        refuse(call.name, f"The items must be an iterable or a function of a cursor, not {kind}.")
    return Elements(call, items)
