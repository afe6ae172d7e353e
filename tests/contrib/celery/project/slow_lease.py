"""Make each lease take one and a half seconds."""

import time

from vtrr_django.execution.leases import LeaseTracker

_finish_and_lease = LeaseTracker.finish_and_lease


def finish_and_lease(self, finished, count, **options):
    if count:
        time.sleep(1.5)
    return _finish_and_lease(self, finished, count, **options)


LeaseTracker.finish_and_lease = finish_and_lease
