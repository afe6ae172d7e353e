"""More tasks for every queue. Only workers load them, so a test's triggers name another task."""

import re
import time
from contextvars import ContextVar
from dataclasses import dataclass

from celery import Task, current_task, signals
from celery.exceptions import SoftTimeLimitExceeded

from tests.contrib.celery.project.tasks import _STEPS, Wanted, Watched, act, plan, say
from vtrr_django import get_queue

started = ContextVar("started", default=None)


class Hooked(Task):
    """Reports each hook with its task and job."""

    throws = (Wanted,)

    def report(self, hook):
        say("hooked", self.request.vtrr_job.args[0], self.name.rpartition(".")[2], hook)

    def before_start(self, task_id, args, kwargs):
        if job := self.request.get("vtrr_job"):  # A retry message or a call has none yet.
            assert args == job.args
        self.request.token = started.set(self.name)
        if "refusing" in self.name:
            raise Wanted

    def __call__(self, *args, **kwargs):
        assert started.get() == current_task.name == self.name
        self.report("call")
        return super().__call__(*args, **kwargs)

    def on_success(self, retval, task_id, args, kwargs):
        assert self.request.retries or retval == args[0]
        self.report("success")

    def on_retry(self, *args):
        self.report("retry")

    def on_failure(self, *args):
        self.report("failure")
        raise LookupError("This must not affect the job or the next hook.")

    def after_return(self, status, *args):
        started.reset(self.request.token)
        self.report(status)


@dataclass
class Greeting:
    label: str


def greet(message: Greeting):
    say("end", message.label)


def run(self, label, *steps):
    act(self, label, *steps)
    return label


def report_signal(signal, sender, **kwargs):
    sender.report(signal.name)


@signals.worker_init.connect
def watch_signals(sender, **kwargs):
    for task in sender.app.tasks.values():
        if isinstance(task, Watched):
            for name in ("prerun", "postrun", "success", "retry", "failure"):
                getattr(signals, f"task_{name}").connect(report_signal, sender=task)


def declare(queue, name, **options):
    get_queue(plan.name_of(queue)).task(name=f"{queue}.{name}", **options)(run)


def _block(self, label):
    try:
        time.sleep(600)
    except SoftTimeLimitExceeded:
        time.sleep(0.05)  # The exception must not be repeated during the cleanup.
        say("interrupted", label)
        raise


_STEPS.update(
    {
        "block": _block,
        "hold the GIL": lambda self, label: re.match(r"(a+)+$", "a" * 64 + "b"),
        "declare": lambda self, label, queue: declare(queue, "late"),
    }
)

for queue in plan.queues:
    if queue.endswith("forty"):
        for n in range(40):
            limits = {"soft_time_limit": 0.2 + n / 1000, "time_limit": 60 + n}
            declare(queue, n, max_retries=n % 3, **limits)
        declare(queue, "killed", time_limit=0.3)
    elif queue.endswith("killers"):
        for n in range(40):
            declare(queue, n, time_limit=60 + n if n % 2 else 0.2 + n / 1000)
    elif not queue.endswith("single"):
        for name in ("first", "second", "refusing"):
            declare(queue, name, base=Hooked, aliases=[f"{queue}.old-{name}"])
        declare(queue, "bare")
        declare(queue, "short", soft_time_limit=0.2, time_limit=60)
        declare(queue, "long", soft_time_limit=50, time_limit=60)
    if queue == "woven":
        get_queue(plan.name_of(queue)).handler(greet)
