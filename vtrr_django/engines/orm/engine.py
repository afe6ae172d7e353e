"""The published path of the SQL engine, which an ``ENGINE`` setting or a subclass may name."""

from vtrr_django.engines.sql.engine import SQLEngine as OrmEngine

__all__ = ["OrmEngine"]
