"""Periodic tasks for Celery beat and django-celery-beat.

This package imports nothing itself, because its modules have different optional dependencies.
"""
