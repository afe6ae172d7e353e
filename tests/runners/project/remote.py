"""A remote worker for each queue, in a process that has Django's settings."""

import logging
import sys
import threading

import django
from django.conf import settings

from tests.runners.project import jobs
from vtrr_django import RetryPolicy
from vtrr_django.client import RemoteQueue
from vtrr_django.connections import DjangoHooks


def work(plan, kind):
    queue = RemoteQueue(
        plan.queue_name(kind),
        base_url=sys.argv[1],
        secret=settings.VTRR["SECRET"],
        visibility_timeout=jobs.lease_seconds(kind),
        retry=RetryPolicy(**jobs.RETRY),
        context=[jobs.request_id],
        event_loop=jobs.event_loop(kind),
    )
    plan.declare_task(queue, kind)
    while True:  # It returns after a hard time limit.
        queue.worker(
            concurrency=int(sys.argv[2]) if kind == "plain" else 1, hooks=DjangoHooks()
        ).run()


django.setup()
logging.basicConfig()
for kind in jobs.KINDS.keys() - {"atomic"}:
    threading.Thread(target=work, args=(jobs.Plan.current(), kind)).start()
threading.Event().wait()  # Async jobs can't start threads once the main thread has ended.
