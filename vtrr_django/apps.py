"""The Django app configuration."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from contextvars import copy_context
from importlib import import_module
from typing import Any

from django.apps import AppConfig, apps
from django.conf import settings
from django.db.backends.signals import connection_created
from django.db.models.signals import post_migrate
from django.utils.translation import gettext_lazy

from vtrr_django.domain.context import startup
from vtrr_django.domain.context.environment import original_environment


def _exit_on_signals() -> None:
    """Let ``vtrr_worker`` stop while the project loads, which is before its command is imported.

    PID 1 would ignore SIGTERM, and Ctrl-C would print a traceback.
    """
    for number in (signal.SIGTERM, signal.SIGINT):
        if signal.getsignal(number) in (signal.SIG_DFL, signal.default_int_handler):
            with suppress(ValueError):  # This is not the main thread.
                signal.signal(number, lambda number, frame: os._exit(0))


def _install_procedures(using: str, **kwargs: Any) -> None:
    from vtrr_django.engines.sql.procedures.source import install

    install(using)


def _record_startup_context() -> None:
    from django.urls import get_script_prefix, set_script_prefix

    if settings.FORCE_SCRIPT_NAME and get_script_prefix() == "/":
        set_script_prefix(settings.FORCE_SCRIPT_NAME)  # A web server only sets it in requests.
    startup.record()


def _record_startup_context_when_ready(ours: AppConfig) -> None:
    """Wrap the last app's ``ready()``, because Django sends no signal when it has been set up."""
    if (last := list(apps.get_app_configs())[-1]) is ours:
        copy_context().run(_record_startup_context)
        return
    ready = last.ready

    def ready_and_record() -> None:
        del last.ready
        ready()
        copy_context().run(_record_startup_context)

    last.ready = ready_and_record  # type: ignore[method-assign]


original_environment()  # Record it before any app's models or ready() can change it.
if sys.argv[1:2] == ["vtrr_worker"]:
    _exit_on_signals()


class VTRRConfig(AppConfig):
    """The default configuration for ``vtrr_django``."""

    name = "vtrr_django"
    verbose_name = gettext_lazy("Fair queues")
    default_auto_field = "django.db.models.BigAutoField"

    def import_models(self) -> None:
        """Exclude our models from ORM caches, which read their settings in ``ready()``.

        They would serve stale rows, because they miss the writes of raw SQL and procedures.
        """
        if apps.is_installed("cachalot"):
            excluded = getattr(settings, "CACHALOT_UNCACHABLE_APPS", None) or ()
            settings.CACHALOT_UNCACHABLE_APPS = tuple(dict.fromkeys([*excluded, self.label]))
        if apps.is_installed("cacheops"):
            settings.CACHEOPS = {**getattr(settings, "CACHEOPS", {}), f"{self.label}.*": None}
        super().import_models()

    def ready(self) -> None:
        """Register the system checks, the signal receivers and the Celery tasks."""
        from vtrr_django import checks
        from vtrr_django.conf.task_backends import fair_backends
        from vtrr_django.db import sqlite_greenlets
        from vtrr_django.db.transactions import keep_tenants_for_callbacks
        from vtrr_django.domain.context.current_tenant import follow
        from vtrr_django.execution.connections import schemas
        from vtrr_django.queues.enqueuing.base import attach_all
        from vtrr_django.queues.enqueuing.detect_tests import remember_database
        from vtrr_django.queues.reports import job_log

        remember_database()
        checks.register()
        connection_created.connect(sqlite_greenlets.install)
        post_migrate.connect(_install_procedures, sender=self)
        if fair_backends():
            with suppress(ImportError):  # Declaring a task reports a missing or old backport.
                import_module("vtrr_django.backend")  # Django checks TASKS only if it is loaded.
        keep_tenants_for_callbacks()
        if schemas.is_used():
            follow(schemas.SchemaSwitches())
        job_log.connect()
        attach_all()
        if sys.modules.get("celery"):  # Celery is slow to import, and any app would have loaded it.
            from vtrr_django.contrib.beat import periodic

            periodic.connect()
        if apps.is_installed("django_celery_beat"):
            from vtrr_django.contrib.beat import post_migrate as beat_entries

            beat_entries.connect(self)
        if not apps.stored_app_configs:  # Otherwise a test is overriding INSTALLED_APPS.
            _record_startup_context_when_ready(self)
