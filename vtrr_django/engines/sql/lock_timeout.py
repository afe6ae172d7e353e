"""Moved to ``store``."""

from vtrr_django.engines.sql.store import SHORT_TIMEOUT, _locked, lock_timeout
from vtrr_django.engines.sql.store import current_lock_timeout as patience_with

__all__ = ["SHORT_TIMEOUT", "_locked", "lock_timeout", "patience_with"]
