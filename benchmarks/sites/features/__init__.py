"""The site for the features benchmark. This module is also its URLconf."""

from __future__ import annotations

import contextlib
import gc
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any
from unittest import mock

from django.contrib import admin
from django.db import connection
from django.urls import include, path

from benchmarks.sites.features.cases import CASES, Case
from benchmarks.sites.features.data import Data, empty_queues, queue
from benchmarks.sites.settings import REDIS_URL
from benchmarks.sites.stores import gather_statistics

urlpatterns = [path("admin/", admin.site.urls), path("jobs/", include("vtrr_django.api.urls"))]

_unchanged: dict[object, Data] = {}
"""The data that is in the store, by the function that created it. Cases that only read share it."""


def names(only: str) -> list[str]:
    """Return the cases whose names contain any of the parts of ``only``, which "|" separates."""
    return [name for name in CASES if any(part in name for part in only.split("|"))]


def run_case(name: str, size: int) -> dict[str, float]:
    """Return a case's seconds, queries and Redis round trips."""
    case = CASES[name]
    data = _prepare(case, size)
    if case.changes:
        _unchanged.clear()
    else:
        case.run(data)  # This loads modules, templates and scripts.
    gc.collect()
    with _counting() as counts:
        started = time.perf_counter()
        case.run(data)
        return {"seconds": time.perf_counter() - started, **counts}


def _prepare(case: Case, size: int) -> Data:
    if case.fill not in _unchanged:
        _unchanged.clear()
        empty_queues()
        case.fill(data := Data(size))
        queue.reclaim()  # Workers would have done this maintenance.
        gather_statistics()
        _unchanged[case.fill] = data
    return _unchanged[case.fill]


@contextlib.contextmanager
def _counting() -> Iterator[Counter[str]]:
    counts = Counter({"queries": 0, "round trips": 0})

    def count_query(execute: Any, *args: Any) -> Any:
        counts["queries"] += 1
        return execute(*args)

    with contextlib.ExitStack() as stack:
        stack.enter_context(connection.execute_wrapper(count_query))
        if REDIS_URL:
            from redis import Connection  # noqa: PLC0415 - it is optional

            send: Any = Connection.send_packed_command

            def count_trip(*args: Any, **kwargs: Any) -> Any:
                counts["round trips"] += 1
                return send(*args, **kwargs)

            stack.enter_context(mock.patch.object(Connection, "send_packed_command", count_trip))
        yield counts
