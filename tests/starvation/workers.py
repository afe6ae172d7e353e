"""A real worker with its default options and constants."""

from contextlib import contextmanager

from tests.worker.fakes import Running
from vtrr_django.connections import DjangoHooks
from vtrr_django.worker import Worker


@contextmanager
def working(*queues, slots=1):
    running = Running(Worker(queues, concurrency=slots, hooks=DjangoHooks()))
    try:
        yield
    finally:
        running.worker.stop()
        running.end()
