"""Procrastinate through its Django app. Async tasks spare it a thread switch for each job."""

from __future__ import annotations

import asyncio
import time

from django.core.management import call_command
from procrastinate.contrib.django import app

from benchmarks.sites import jobs


@app.task
async def no_op() -> None:
    jobs.no_op()


@app.task
async def timed(tenant: str, sent_at: float, seconds: float) -> None:
    jobs.timed(tenant, sent_at, seconds)


@app.task
async def wait(seconds: float) -> None:
    jobs.report(time.time(), "starts")
    await asyncio.sleep(seconds)
    jobs.report(time.time(), "ends")


def send_no_op(tenant: str) -> None:
    no_op.defer()


def send_with_lock(name: str) -> None:
    no_op.configure(lock=name).defer()


def send_timed(tenant: str, seconds: float) -> None:
    timed.defer(tenant=tenant, sent_at=time.time(), seconds=seconds)


def flood(n: int, seconds: float) -> None:
    timed.batch_defer(*[{"tenant": "large", "sent_at": 0, "seconds": seconds}] * n)


def send_waits(n: int, seconds: float) -> None:
    wait.batch_defer(*[{"seconds": seconds}] * n)


def work(concurrency: int = 16) -> None:
    options = ["--concurrency", str(concurrency), "--delete-jobs", "always"]
    call_command("procrastinate", "worker", *options)
