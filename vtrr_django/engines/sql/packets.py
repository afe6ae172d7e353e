"""Moved to ``store``."""

from vtrr_django.engines.sql.store import packets, text_length

__all__ = ["packets", "text_length"]
