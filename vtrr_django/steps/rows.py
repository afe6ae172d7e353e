"""Read a project's queryset in parts. This uses the private parts of a queryset."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from itertools import islice
from operator import attrgetter, itemgetter
from typing import Any, Final

from django.db import DatabaseError, connections, transaction
from django.db.models import AutoField, F
from django.db.models.query import (
    FlatValuesListIterable,
    NamedValuesListIterable,
    ValuesIterable,
    ValuesListIterable,
)
from django.db.models.utils import create_namedtuple_class

from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.context.idle_loop import without_idle_loop

logger = logging.getLogger("vtrr_django.worker")

_KEY: Final = "vtrr_key"
_OVER: Final = re.compile(r"\bOVER\s*\(", re.IGNORECASE)
_MAX_KEYS: Final = 500  # SQLite compares composite keys with OR, and allows 1,000 levels.


def is_evaluated(queryset: Any) -> bool:
    """Return whether a queryset has loaded its rows."""
    return queryset._result_cache is not None


class Rows:
    """A queryset, and what its shape allows. Only ``order_by()`` counts without ``uses_meta``.

    Attributes:
        direction: "pk" or "-pk" if it is read in the order of its key, or else "".
        has_serial_keys: Whether new rows get higher keys.
        key_of: Returns a row's key, or is None if the rows don't include it.
    """

    def __init__(self, queryset: Any, *, uses_meta: bool = True) -> None:
        self._queryset, self.uses_meta = queryset.all(), uses_meta
        self._query = query = self._queryset.query
        meta = queryset.model._meta
        key = meta.pk
        names = ["pk", key.name, key.attname]
        while key.remote_field is not None and key.remote_field.parent_link:
            key = key.target_field
            names += [key.name, key.attname]
        self.table: str = meta.db_table
        self.has_serial_keys = isinstance(key, AutoField)
        self.is_limited = bool(query.is_sliced or query.distinct_fields)
        default = meta.ordering if uses_meta and queryset.ordered else ()
        first = str((query.extra_order_by or query.order_by or default or ["pk"])[0])
        name, target = first.removeprefix("-"), meta.pk.related_model
        # A relation's name stands for the ordering of its model.
        is_related = uses_meta and name == meta.pk.name and target and target._meta.ordering
        self.direction = ""
        if name in names and not (self.is_limited or is_related):
            # reverse() inverts any ordering.
            self.direction = "-pk" if first.startswith("-") == query.standard_ordering else "pk"
        self.key_of = self._key_getter(names)

    def _key_getter(self, names: Sequence[str]) -> Callable[[Any], Any] | None:
        queryset = self._queryset
        if (fields := queryset._fields) is None:
            return attrgetter("pk")
        fields = fields or [one.attname for one in queryset.model._meta.concrete_fields]
        if (name := next((one for one in fields if one in names), None)) is None:
            return None
        if queryset._iterable_class is FlatValuesListIterable:
            return None if fields.index(name) else lambda row: row
        return itemgetter(
            name if queryset._iterable_class is ValuesIterable else fields.index(name)
        )

    def is_divisible(self) -> bool:
        """Return whether each row has its own key, and is the same if it is read by that key."""
        query = self._query
        if query.combinator or self._has_window():
            return False
        if self.key_of is not None:
            return True
        joins = [getattr(one, "join_field", None) for one in query.alias_map.values()]
        has_many = any(field is not None and field.one_to_many for field in joins)
        is_own = all(getattr(one, "alias", None) == query.base_table for one in query.select)
        is_merged = query.distinct or query.group_by is not None
        return not (is_merged or query.model._meta.is_composite_pk or (has_many and not is_own))

    def _has_window(self) -> bool:
        query = self._query
        if any(one.contains_over_clause for one in (query.where, *query.annotations.values())):
            return True
        texts = [sql for sql, _ in query.extra.values()]
        for annotation in query.annotations.values():
            for one in annotation.flatten() if hasattr(annotation, "flatten") else ():
                texts += [getattr(one, name, "") for name in ("sql", "template", "extra")]
        return any(_OVER.search(str(text)) for text in texts)

    @without_idle_loop()
    def read_all(self) -> list[Any]:
        """Read the rows with one query."""
        queryset = self._queryset
        if self.direction and self.key_of and not self._query.combinator:
            queryset = self._ordered(self.direction)
        return list(queryset)

    def _ordered(self, direction: str) -> Any:
        queryset = self._queryset.order_by(direction)
        return queryset if self._query.standard_ordering else queryset.reverse()

    def _between(self, direction: str, after: object, until: object) -> Any:
        lookups = ("pk__gt", "pk__lte") if direction == "pk" else ("pk__lt", "pk__gte")
        bounds = zip(lookups, (after, until), strict=True)
        return self._ordered(direction).filter(*(one for one in bounds if one[1] is not None))

    @without_idle_loop()
    def last_key(self, direction: str) -> Any:
        """Return the key of the last row, or None."""
        return self._ordered(direction).values_list("pk", flat=True).last()

    @without_idle_loop()
    def count(self) -> int | None:
        """Return the number of rows, or None if the database gives up, as it may on a timeout."""
        alias = self._queryset.db
        try:
            with nullcontext() if transaction.get_autocommit(alias) else transaction.atomic(alias):
                return int(self._queryset.count())
        except DatabaseError as error:
            logger.warning("A loop's progress has no total, because count() failed: %s", error)
            return None

    def keys(self, size: int) -> Iterator[Sequence[Any]]:
        """Yield all keys in the order of the loop, in lists of one size."""
        if self.direction:
            after = None
            while True:
                keys = self._between(self.direction, after, None).values_list("pk", flat=True)
                yield (page := list(keys[:size]))
                if len(page) < size:
                    return
                after = page[-1]
        keys = self._queryset.prefetch_related(None).values_list("pk", flat=True)
        # Behind a pooler, a server-side cursor only works within a transaction.
        has_cursor = connections[keys.db].vendor == "postgresql"
        with transaction.atomic(keys.db) if has_cursor else nullcontext():
            stream = keys.iterator(size)
            while page := list(islice(stream, size)):
                yield page

    def read_after(self, direction: str, after: object, until: object, size: int) -> list[Any]:
        """Return the next rows in the order of the key, each as a pair of its key and itself."""
        return self._with_keys(self._between(direction, after, until), size)

    def read_keys(self, keys: Sequence[Any], *, is_filtered: bool = True) -> list[Any]:
        """Return such pairs for some keys, in any order."""
        queryset = self._queryset.all()
        queryset.query.clear_limits()
        if not queryset.query.distinct_fields:
            queryset = queryset.order_by()
        if not is_filtered:
            if len(self._query.alias_map) > 1 and (queryset._fields or self._query.annotations):
                return []  # Joined values depend on the filter.
            queryset.query.clear_where()
        pages = (queryset.filter(pk__in=page) for page in chunked(keys, _MAX_KEYS))
        return [pair for page in pages for pair in self._with_keys(page)]

    @without_idle_loop()
    def _with_keys(self, queryset: Any, size: int | None = None) -> list[tuple[Any, Any]]:
        if (key_of := self.key_of) is not None:
            return [(key_of(row), row) for row in queryset[:size]]
        kind, keyed = queryset._iterable_class, queryset.annotate(**{_KEY: F("pk")})[:size]
        if kind is ValuesIterable:
            return [(row.pop(_KEY), row) for row in keyed]
        keyed._iterable_class = ValuesListIterable
        if kind is NamedValuesListIterable:
            named: Any = create_namedtuple_class(*queryset._fields)
            return [(row[-1], tuple.__new__(named, row[:-1])) for row in keyed]
        return [(row[-1], row[0] if kind is FlatValuesListIterable else row[:-1]) for row in keyed]
