"""Find out whether this process is running a project's tests, without importing ``django.test``.

Names prove nothing. A real site's database may be called ``test_shop``, production may import
``django.test``, and Django's tutorial calls ``setup_test_environment()`` in a shell.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from django.db import DEFAULT_DB_ALIAS, connections

_RUNNERS: Final = frozenset({"django.test.runner", "django.test.testcases", "_pytest.runner"})


@dataclass(slots=True)
class _Process:
    """``database`` is the default database's live settings, and ``real_name`` its first name."""

    database: Mapping[str, Any] = field(default_factory=dict)
    real_name: object = None
    pytest_sessions: int = 0
    proven_environment: object = None


_process = _Process()


def remember_database() -> None:
    """Record the default database's name before a test runner can replace it."""
    if not _process.database:  # Overriding INSTALLED_APPS calls ready() again.
        _process.database = connections.settings[DEFAULT_DB_ALIAS]
        _process.real_name = _process.database.get("NAME")


@contextmanager
def pytest_session() -> Iterator[None]:
    """Count a block as a test run. pytest-django only prepares Django after collection."""
    _process.pytest_sessions += 1
    try:
        yield
    finally:
        _process.pytest_sessions -= 1


def is_testing() -> bool:
    """Return whether a test runner is active, or Django has switched to a test database."""
    process = _process
    return (
        process.pytest_sessions > 0
        or ("django.test.utils" in sys.modules and _has_runner())
        or (process.database.get("NAME") != process.real_name and _has_test_database())
    )


def _has_runner() -> bool:
    """Return whether the test environment is set up, and a runner is on a thread's stack."""
    state = getattr(sys.modules["django.test.utils"], "_TestState", None)
    if (environment := getattr(state, "saved_data", None)) is None:
        return False
    if environment is not _process.proven_environment and any(
        frame.f_globals.get("__name__") in _RUNNERS
        for innermost in sys._current_frames().values()
        for frame, _ in traceback.walk_stack(innermost)
    ):
        _process.proven_environment = environment
    return environment is _process.proven_environment


def _has_test_database() -> bool:
    """Return whether the new name is the one that Django gives the real database's test copy."""
    connection: Any = connections[DEFAULT_DB_ALIAS]
    name = connection.settings_dict["NAME"]
    if connection.vendor == "sqlite" and connection.is_in_memory_db():
        return True
    return bool(name == (connection.settings_dict["TEST"]["NAME"] or f"test_{_process.real_name}"))
