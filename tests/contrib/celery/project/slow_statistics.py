"""Keep a maintenance thread from saving its jobs' statistics until the worker is about to exit."""

import sys
import threading
import time

from vtrr_django.contrib.celery.pool import is_shutting_down
from vtrr_django.execution import maintenance
from vtrr_django.queues.stats.writer import Writer

_add = Writer.add


def add(self, report):
    if report.counted.leases and isinstance(
        threading.current_thread(), maintenance.MaintenanceThread
    ):
        print("Saving statistics.", file=sys.__stderr__, flush=True)
        while not is_shutting_down():
            time.sleep(0.01)
        time.sleep(2)  # Celery's event loop may take a second to notice the shutdown.
    return _add(self, report)


Writer.add = add
maintenance.MEASURE_INTERVAL = 0.2
