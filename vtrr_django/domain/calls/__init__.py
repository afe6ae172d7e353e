"""Validation of a task's arguments, messages and job options."""
