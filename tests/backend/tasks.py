"""Django tasks. Workers import them by their path, so they must be at the top level."""

import asyncio
import os
import signal
import sys
import time
from pathlib import Path

from django.db.models import F
from django.test import override_settings

from tests.oversized import cycle
from vtrr_django import Discard, Snooze, current_job, current_tenant, get_queue
from vtrr_django.backend import fair_task
from vtrr_django.backend.compat import DEFAULT
from vtrr_django.models import QueueTotals

framework = DEFAULT
FAIR = {"BACKEND": "vtrr_django.backend.FairBackend"}
IMMEDIATE = {"BACKEND": f"{framework.package}.backends.immediate.ImmediateBackend"}

task = framework.base.task
calls = []


def plain_function(*args):
    calls.append("plain_function")
    return "called"


def undecorated():
    calls.append("undecorated")


def wait(seconds):
    """Sleep in a way that a soft time limit can interrupt."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        time.sleep(0.001)


def increment_counter(alias):
    QueueTotals.objects.using(alias).filter(queue="counter").update(leases=F("leases") + 1)


with override_settings(TASKS={"default": FAIR | {"QUEUES": []}, "immediate": IMMEDIATE}):

    @task
    def echo(*args, **kwargs):
        calls.append(args)
        return args, kwargs

    @task
    async def async_echo(*args, **kwargs):
        await asyncio.sleep(0)
        return args, kwargs

    @task(backend="immediate")
    def foreign():
        return current_tenant()

    wrapped = task(plain_function)

    @task
    def misbehave(how, after=0):
        time.sleep(after)
        match how:
            case "raise":
                raise ValueError("no such invoice")
            case "exit":
                sys.exit("time to go")
            case "interrupt":
                raise KeyboardInterrupt
            case "discard":
                raise Discard("not wanted")
            case "snooze":
                raise Snooze(60)
            case "huge":
                raise ValueError("x" * 1_000_000)
            case "cycle":
                return cycle()
            case "loop":
                while True:
                    time.sleep(0.001)
        return {"set": {1}, "nan": float("nan"), "key": {1: 2}, "large": "x" * 200}[how]

    @task
    def resumable():
        current_job().step("first", str)

    @task
    def report():
        current_job().progress(1, 4)
        get_queue(current_job().queue).stop(current_job().id)
        current_job().progress(2, 4)

    @task
    async def async_exit():
        sys.exit("time to go")

    @task(takes_context=True)
    def describe(context, fail_until=0, kill_until=0):
        if context.attempt <= kill_until:
            os.kill(os.getpid(), signal.SIGKILL)
        if context.attempt <= fail_until:
            raise ValueError(f"attempt {context.attempt}")
        result = context.task_result
        return {
            "id": result.id,
            "status": result.status,
            "worker_ids": result.worker_ids,
            "errors": len(result.errors),
            "started_at": result.started_at.isoformat(),
            "tenant": current_tenant(),
        }

    @task(takes_context=True)
    def terminate_once(context):
        if context.attempt == 1:
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(60)

    @task
    def increment(alias, then="return", journal=None):
        increment_counter(alias)
        if journal:  # The test kills this process when it finds the file.
            Path(journal, str(os.getpid())).touch()
            time.sleep(0.002)
        if then == "raise":
            raise ValueError("after the write")

    @task
    def resize(id, priority="low", size=10):
        pass

    @fair_task(takes_context=True, max_retries=3)
    def stubborn(context, fail_until):
        if context.attempt <= fail_until:
            raise ValueError(f"attempt {context.attempt}")

    @fair_task(soft_time_limit=0.3, max_retries=0)
    def limited(seconds):
        wait(seconds)

    @fair_task(takes_context=True, time_limit=0.3)
    def stuck_once(context, seconds):
        wait(seconds if context.attempt == 1 else 0)

    @task
    def record(value, **more):
        calls.append((current_tenant(), value, *more.items()))

    @task
    def unpack(queue_name):
        with get_queue(queue_name).extend_batch():
            for number in range(4):
                echo.using(queue_name=queue_name).enqueue(number)

    @task
    def fan_out(queue_name):
        child = echo.using(backend="immediate")
        child.enqueue("child")
        with get_queue(queue_name).extend_batch():
            child.enqueue("member")
