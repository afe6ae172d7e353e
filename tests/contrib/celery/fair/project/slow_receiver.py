"""Keeps a worker busy with each message for longer than the feeder's polling interval."""

import time

from celery import signals


@signals.task_received.connect
def delay(**kwargs):
    time.sleep(0.6)
