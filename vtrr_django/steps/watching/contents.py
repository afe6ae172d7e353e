"""Look inside a task's objects, without running their code."""

from __future__ import annotations

import gc
import io
import os
import sys
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import date, time, timedelta
from enum import Enum
from functools import lru_cache, partial
from numbers import Number
from operator import is_
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any, Final
from uuid import UUID

from django.core.files import File
from django.db.models import QuerySet

from vtrr_django.steps.watching.source import Statement

Reader = Callable[[], Sequence[Any]]
"""Returns the parts of an object, as they are now."""

SCALARS: Final = (str, bytes, Number, date, time, timedelta, UUID, Enum, os.PathLike, type(None))
COLLECTIONS: Final = (dict, list, tuple, set, deque, bytearray)

_HARMLESS: Final = frozenset(
    """
    logging loguru structlog sentry_sdk opentelemetry tqdm rich progressbar alive_progress click
    requests urllib3 httpx httpcore aiohttp http urllib socket ssl smtplib imaplib ftplib paramiko
    grpc botocore boto3 elastic_transport playwright selenium
    sqlite3 psycopg psycopg2 MySQLdb redis pymongo celery kombu vtrr_django
    _contextvars asyncio concurrent multiprocessing subprocess threading unittest
    django.db.backends django.core.cache django.core.mail.backends django.core.files.storage
    """.split()  # noqa: SIM905 - the lines are groups
)
"""The packages of loggers, progress bars, connections and pools. They hold no results."""

_DOCUMENTS: Final = (
    "lxml",
    "numpy",
    "openpyxl",
    "pandas",
    "PIL",
    "polars",
    "pymupdf",
    "xlsxwriter",
)
"""The packages whose objects keep data where it cannot be compared."""


@lru_cache(1024)
def is_harmless(kind: Any) -> bool:
    """Return whether a class, or one of its bases, is from a package in ``_HARMLESS``."""
    modules = [str(one.__module__) + "." for one in kind.__mro__]
    return any(module.startswith(f"{name}.") for module in modules for name in _HARMLESS)


def is_from_library(kind: type) -> bool:
    """Return whether an object may fill caches when it is read, as a library's document does."""
    path = getattr(sys.modules.get(kind.__module__), "__file__", None) or ""
    return "-packages" in path and not issubclass(kind, (*COLLECTIONS, io.IOBase, QuerySet, File))


def reader_of(value: Any, *, max_length: int | None) -> Reader | None:
    """Return a function that reads an object's parts, or None if it isn't watched.

    Of a collection with more than ``max_length`` items, it only reads the length.
    """
    kind: Any = type(value)  # isinstance() would evaluate a lazy object.
    if issubclass(kind, (*SCALARS, type, ModuleType, FunctionType)) or is_harmless(kind):
        return None
    if issubclass(kind, COLLECTIONS):
        is_long = max_length is not None and len(value) > max_length
        return (lambda: [len(value)]) if is_long else partial(_items_of, value)
    if issubclass(kind, io.IOBase):
        is_output = value.writable() and value not in (sys.stdout, sys.stderr)
        is_appended = "a" in str(getattr(value, "mode", ""))
        return partial(_length_of, value) if is_output and not is_appended else None
    if hasattr(kind, "hexdigest"):
        return lambda: [value.hexdigest()]
    return None if issubclass(kind, Iterator) else _attribute_reader(value)


def _items_of(items: Any) -> tuple[Any, ...]:
    return (*dict.keys(items), *dict.values(items)) if isinstance(items, dict) else tuple(items)


def _attribute_reader(value: object) -> Reader:
    """Ignore new attributes, and private ones other than data and files. They are caches."""
    attributes = vars(value) if type(value).__dictoffset__ else {}
    if type(value) is SimpleNamespace:
        return partial(_items_of, attributes)
    if not attributes:  # Such as a method, a CSV writer, or an object with slots.
        return partial(gc.get_referents, value)
    names = [
        name
        for name, one in attributes.copy().items()
        if not name.startswith("_") or issubclass(type(one), (*COLLECTIONS, io.IOBase))
    ]
    return lambda: [attributes.get(name) for name in names]


def hides_change(statement: Statement, name: str, kind: type) -> bool:
    """Return whether a loop's source changes a document, or advances an iterator or a file."""
    if str(kind.__module__).partition(".")[0] in _DOCUMENTS:
        return statement.may_edit(name)
    has_position = any(hasattr(kind, method) for method in ("__next__", "seek", "fetchone"))
    return has_position and statement.advances(name)


def _length_of(file: Any) -> list[int]:
    """Return how much has been written to a file. Reading it doesn't change that."""
    lengths = [0]
    with suppress(OSError):  # It is a pipe, or a text file whose lines are being read.
        lengths.append(file.tell())
    file = vars(file).get("_file", file)  # A SpooledTemporaryFile must stay in memory.
    file = getattr(file, "buffer", file)
    with suppress(OSError):
        is_in_memory = hasattr(file, "getvalue")
        lengths.append(len(file.getvalue()) if is_in_memory else os.fstat(file.fileno()).st_size)
    return [max(lengths)]


def count_files(folder: str) -> list[int]:
    """Return the number of files in a temporary folder, in the format of a ``Reader``."""
    return [sum(len(files) for _, _, files in os.walk(folder))]


def are_same(before: Sequence[object], after: Sequence[object]) -> bool:
    """Return whether two lists have the same objects. Equal numbers and texts are the same."""
    if len(before) != len(after):
        return False
    return all(map(is_, before, after)) or all(
        old is new or (type(old) is type(new) and issubclass(type(old), SCALARS) and old == new)
        for old, new in zip(before, after, strict=True)
    )
