"""Tasks that change and report the state of their context."""

import decimal
import os
from contextvars import ContextVar
from itertools import count

from celery import shared_task, signals
from django.core.cache import caches
from django.db import connections
from django.utils import timezone, translation

region = ContextVar("region", default="none")
user = ContextVar("user", default="none")
numbers = count()


@signals.worker_process_init.connect
def set_region(**kwargs):
    region.set("eu")
    decimal.getcontext().prec = 10


@shared_task
def localize(*args, crash=False):
    if crash:
        os._exit(1)
    translation.activate("de")
    timezone.activate("Asia/Tokyo")
    region.set("asia")
    user.set("ann")
    decimal.getcontext().prec = 3


@shared_task
def localize_errback(request, exc, traceback):
    localize()


@shared_task
def report():
    zone = timezone.get_current_timezone_name()
    return [translation.get_language(), zone, user.get(), region.get(), decimal.getcontext().prec]


@shared_task
def identify_connections():
    used = caches["default"], connections["default"]
    return [vars(one).setdefault("number", next(numbers)) for one in used]
