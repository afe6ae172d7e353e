"""Moved to ``store``."""

from vtrr_django.engines.sql.store import MAX_KEYS

__all__ = ["MAX_KEYS"]
