"""Model fields that behave the same on every database.

Keys are compared byte by byte. Timestamps are microseconds since the epoch, so they don't depend on
``USE_TZ``, session time zones or daylight saving time.
"""

from __future__ import annotations

import sys
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils import timezone

if TYPE_CHECKING:
    _CharField = models.CharField[Any, Any]
    _TextField = models.TextField[Any, Any]
    _BigIntegerField = models.BigIntegerField[Any, Any]
    _DateTimeField = models.DateTimeField[Any, Any]
else:
    _CharField, _TextField = models.CharField, models.TextField
    _BigIntegerField, _DateTimeField = models.BigIntegerField, models.DateTimeField

from vtrr_django.db.times import assume_time_zone

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)


def to_microseconds(value: datetime) -> int:
    """Return an aware datetime as whole microseconds since the epoch."""
    return (value - _EPOCH) // _MICROSECOND


def from_microseconds(microseconds: int) -> datetime:
    """Return microseconds since the epoch as an aware UTC datetime."""
    return _EPOCH + _MICROSECOND * microseconds


def binary_collation(connection: BaseDatabaseWrapper, *, key: bool) -> str | None:
    """Return the collation under which different byte strings are different.

    MariaDB's and MySQL's defaults ignore case, accents and trailing blanks; a project's
    PostgreSQL may sort by language. SQLite compares bytes by default.
    """
    if connection.vendor == "mysql":
        mariadb = getattr(connection, "mysql_is_mariadb", True)
        return "utf8mb4_nopad_bin" if mariadb else "utf8mb4_0900_bin"
    if connection.vendor == "postgresql" and key:
        return "C"
    return None


class KeyField(_CharField):
    """A string that is compared and sorted byte by byte."""

    def db_parameters(self, connection: BaseDatabaseWrapper) -> Any:
        return super().db_parameters(connection) | {
            "collation": binary_collation(connection, key=True)
        }


class ExactTextField(_TextField):
    """Text that is stored unchanged, including emoji, regardless of the default character set."""

    def db_parameters(self, connection: BaseDatabaseWrapper) -> Any:
        return super().db_parameters(connection) | {
            "collation": binary_collation(connection, key=False)
        }


def _exact_in_dumps(value: Any) -> Any:
    """Return a datetime as text if Django's serializer has asked a field for it.

    Its JSON would otherwise drop the microseconds, which identify a job's steps and order jobs. A
    field has no other hook for that, and callers such as ``model_to_dict()`` expect a datetime.
    """
    is_serializer = sys._getframe(2).f_globals.get("__name__") == "django.core.serializers.python"
    return value.isoformat() if is_serializer and isinstance(value, datetime) else value


class ExactDateTimeField(_DateTimeField):
    """A ``DateTimeField`` whose microseconds survive ``dumpdata``. Migrations see a plain one."""

    def value_from_object(self, obj: models.Model) -> Any:
        return _exact_in_dumps(super().value_from_object(obj))

    def deconstruct(self) -> Any:
        name, _, args, kwargs = super().deconstruct()
        return name, "django.db.models.DateTimeField", args, kwargs


class InstantField(_BigIntegerField):
    """An aware UTC datetime, stored as microseconds since the epoch."""

    def from_db_value(self, value: int | None, *args: Any) -> datetime | None:
        return None if value is None else from_microseconds(value)

    def to_python(self, value: Any) -> Any:
        if isinstance(value, str):
            value = models.DateTimeField().to_python(value)
        if isinstance(value, datetime):
            # Like DateTimeField, interpret naive values in the project's time zone.
            value = assume_time_zone(value)
            return timezone.make_aware(value) if timezone.is_naive(value) else value
        return super().to_python(value)

    def get_prep_value(self, value: Any) -> Any:
        if isinstance(value, (datetime, str)):
            return to_microseconds(self.to_python(value))
        return super().get_prep_value(value)

    def value_from_object(self, obj: models.Model) -> Any:
        return _exact_in_dumps(super().value_from_object(obj))

    def value_to_string(self, obj: models.Model) -> str:
        value = self.value_from_object(obj)
        return "" if value is None else value.isoformat()
