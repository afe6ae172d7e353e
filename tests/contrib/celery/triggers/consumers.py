"""Clean up after Celery tasks that ran in the test process."""

from vtrr_django.contrib.celery.triggers import consumer


def stop_consumers():
    while consumer._consumers:
        consumer._consumers.popitem()[1].stop()
