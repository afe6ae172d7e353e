"""Requeue all failed jobs through the admin, then check that tenants are served fairly."""

from __future__ import annotations

import html
import re
import time
from collections import Counter
from typing import Any

from benchmarks.sites.pages import data, scenarios
from benchmarks.sites.pages.browser import Visitor, staff
from benchmarks.sites.pages.scenarios import FAILED
from vtrr_django import get_queue
from vtrr_django.domain.ids import new_job_id
from vtrr_django.domain.job import NewJob
from vtrr_django.models import FailedJob
from vtrr_django.queues.queue import Queue

BEFORE, AFTER = "small-before", "small-after"
"""Tenants of every queue that enqueue one job, before and after the run."""

WORKERS = 1

BOUND = (WORKERS + 1) * 2
"""The fairness bound in docs/tenants.md, for weight 1 and shares of at least 1."""

_LEASES = 600
_MAX_POSTS = 10_000


def requeue_all() -> dict[str, Any]:
    failed = FailedJob.objects.count()
    _enqueue_small(BEFORE)
    live = _live()
    run = _Run()
    message = run.finish()
    came = _live() - live
    _enqueue_small(AFTER)
    left = FailedJob.objects.count()
    if left or came != failed:
        raise RuntimeError(f"{came:,} of {failed:,} came back, {left:,} are left: {message}")
    return {
        "failed": failed,
        "seconds": sum(run.seconds),
        "posts": len(run.seconds),
        "slowest_ms": max(run.seconds) * 1000,
        "pages": run.visitor.rows,
        "bound": BOUND,
        "fairness": {name: _lease(get_queue(name)) for name in data.QUEUES},
    }


def _enqueue_small(key: str) -> None:
    for name in data.QUEUES:
        job = NewJob(id=new_job_id(), task_name="t", payload=data.payload(1), partition_key=key)
        get_queue(name).engine.enqueue([job], {})


def _live() -> int:
    return sum(get_queue(name).depth().ready for name in data.QUEUES)


class _Run:
    """Drive a bulk action like its page's script, and time each POST."""

    def __init__(self) -> None:
        self.seconds: list[float] = []
        self._client = staff()
        self.visitor = Visitor(self._client, rounds=3)

    def finish(self) -> str:
        """Confirm and finish the action, and return its success message."""
        asked = self._client.post(FAILED, scenarios.asked("requeue")).content.decode()
        [signed] = re.findall(r'name="run" value="([^"]*)"', asked)
        response = self._post(_form(asked, "vtrr-buttons"), "text/html", run=signed)
        here = there = response.headers["Location"]
        shown = self._client.get(here).content.decode()
        if 'id="vtrr-run"' in shown:
            self.visitor.get("a run, under way", here)
            there = self._continue(_form(shown, "vtrr-buttons"))
            ended = self._client.get(there).content.decode()
            self.visitor.get("a run, ended", here)
            shown = ended
        return " ".join(re.findall(r'<li class="success">(.*?)</li>', shown))

    def _continue(self, address: str) -> str:
        for _ in range(_MAX_POSTS):
            progress = self._post(address, "application/json").json()
            if progress.get("trouble"):
                raise RuntimeError(progress["trouble"])
            if "location" in progress:
                return str(progress["location"])
        raise RuntimeError(f"the run did not end within {_MAX_POSTS:,} batches")

    def _post(self, address: str, accept: str, **sent: str) -> Any:
        began = time.perf_counter()
        response = self._client.post(address, sent, headers={"accept": accept})
        self.seconds.append(time.perf_counter() - began)
        return response


def _form(text: str, css: str) -> str:
    """Return the action URL of the form with a CSS class."""
    [address] = re.findall(rf'<form method="post" action="([^"]*)" class="{css}"', text)
    return html.unescape(address)


def _lease(queue: Queue) -> dict[str, Any]:
    """Lease and ack jobs one at a time.

    ``apart`` is the largest difference in work per share between two tenants with a backlog.
    """
    got, places, ahead = Counter[str](), dict[str, int](), 0.0
    shares = {one.partition_key: one.share for one in queue.partitions(limit=data.PARTITIONS)}
    for number in range(1, _LEASES + 1):
        leased = queue.lease(1, worker_id="fair")
        if not leased:
            break
        [job] = leased
        queue.ack(job, runtime=0.001)
        key = job.partition_key
        if key in (BEFORE, AFTER):
            places[key] = number
            continue
        got[key] += 1
        if len(places) < 2:
            ahead = max(ahead, got[key] / shares.get(key, 1.0))
    waiting = [
        got[one.partition_key] / one.share
        for one in queue.partitions(limit=data.PARTITIONS + 2)
        if one.ready and not one.paused and one.limit is None and one.partition_key != BEFORE
    ]
    spread = max(waiting) - min(waiting) if waiting else 0.0
    return {"places": places, "apart": max(ahead, spread), "tenants": len(shares)}
