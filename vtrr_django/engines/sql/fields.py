"""The published path of the model fields, which a project's own migrations may import."""

from vtrr_django.db.fields import ExactTextField, InstantField, KeyField

__all__ = ["ExactTextField", "InstantField", "KeyField"]
