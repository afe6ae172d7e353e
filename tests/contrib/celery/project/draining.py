"""Steps and receivers for the tests of drains. A worker loads them with ``--include``."""

import os
import signal
import threading
import time
from functools import partial
from pathlib import Path

from celery import signals
from celery.exceptions import SoftTimeLimitExceeded

from tests.contrib.celery.project.tasks import _STEPS, plan, say
from vtrr_django import get_queue
from vtrr_django.contrib.celery.triggers import ledger, request
from vtrr_django.exceptions import StoreUnavailable

WANTED = os.environ.get("VTRR_TEST_DRAINING", "").split()
local = threading.local()


def _amid(self, label, flag, step, *more):
    """Do a step in the first job that has both completed and waiting jobs in its prefetch."""
    own = [entry for entry in ledger.entries() if entry.pid == os.getpid()]
    if own and own[0].waiting and own[0].completed:
        try:
            Path(flag).touch(exist_ok=False)
        except FileExistsError:
            return
        say("amid", self.request.id, self.request.correlation_id, os.getpid(), own[0].waiting)
        _STEPS[step](self, label, *more)


def _block(self, label):
    try:
        time.sleep(600)
    except SoftTimeLimitExceeded:
        say("interrupted", label)
        raise


def _kill_after_leasing(self, label, number=signal.SIGKILL):
    engine = self.vtrr_queue.engine
    exchange = engine.exchange

    def killing(lease_request):
        reply = exchange(lease_request)
        if reply.jobs and lease_request.outcomes:  # A trigger's first lease is not a drain's.
            engine.exchange = exchange
            os.kill(os.getpid(), number)
        return reply

    engine.exchange = killing


def _lose_the_store(self, label, flag):
    engine = self.vtrr_queue.engine
    exchange = engine.exchange

    def failing(lease_request):
        if Path(flag).exists():
            return exchange(lease_request)
        say("refused")
        raise StoreUnavailable("The store is down.")

    engine.exchange = failing


def _set_tenant(self, label):
    import sentry_sdk

    scope = sentry_sdk.get_isolation_scope()
    tags = scope.apply_to_event({}, {}).get("tags", {})
    say("inherited", getattr(local, "tenant", None), tags.get("tenant"))
    local.tenant = tenant = self.request.vtrr_job.partition_key
    local.job = self.request.vtrr_job
    scope.set_tag("tenant", tenant)


def _meet(self, label):
    """End only while another job is running too."""
    Path(f"{plan.journal}-{label}").touch()
    while len(list(Path(plan.journal).parent.glob("journal-*"))) < 2:
        time.sleep(0.01)


_STEPS.update(
    {
        "amid": _amid,
        "block": _block,
        "freeze": lambda self, label: os.kill(os.getpid(), signal.SIGSTOP),
        "kill after leasing": _kill_after_leasing,
        "lose the store": _lose_the_store,
        "set tenant": _set_tenant,
        "meet": _meet,
        "pause": lambda self, label: self.vtrr_queue.pause(),
        "throttle": lambda self, label: self.vtrr_queue.throttle(600),
        "terminate after leasing": partial(_kill_after_leasing, number=signal.SIGTERM),
    }
)

# With a receiver of task_postrun, each outcome is saved at once.
signals.task_postrun.disconnect(dispatch_uid="state")


@signals.task_failure.connect
def _on_failure(task_id, exception, **kwargs):
    say("failure", task_id, type(exception).__name__)


if "receivers" in WANTED:
    import sentry_sdk
    from sentry_sdk.integrations.celery import CeleryIntegration

    class Discarding(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            pass

    sentry_sdk.init(
        transport=Discarding(), default_integrations=False, integrations=[CeleryIntegration()]
    )

    @signals.task_prerun.connect
    def _on_prerun(task_id, **kwargs):
        say("prerun", task_id)

    @signals.task_postrun.connect
    def _clear_tenant(task_id, **kwargs):
        job = getattr(local, "job", None)
        say("postrun", task_id, job and get_queue(job.queue).job(job.id) is not None)
        vars(local).clear()


if "task_received" in WANTED:
    signals.task_received.connect(lambda **kwargs: None, weak=False)

if "long_drains" in WANTED:
    request.DRAIN_SECONDS = request.LATEST_START = 60
