"""The cases of the features benchmark: what each feature does in each of its interfaces."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from typing import Any, NamedTuple

from django.db import transaction

from benchmarks.sites.features import data as fill
from benchmarks.sites.features.data import Data, convert, export, queue, scan
from benchmarks.sites.features.interfaces import command, health_command
from vtrr_django.domain.chunks import chunked
from vtrr_django.testing import fire_schedule

Action = Callable[[Data], object]


class Case(NamedTuple):
    """A call to time, the function that creates its data, and whether the call changes that."""

    run: Action
    fill: Action
    changes: bool


CASES: dict[str, Case] = {}


def reads(feature: str, data: Action = fill.busy, **interfaces: Action) -> None:
    for interface, run in interfaces.items():
        CASES[f"read: {feature}, {interface}"] = Case(run, data, changes=False)


def repeats(feature: str, **interfaces: Action) -> None:
    """Add changes that have the same effect each time, and can therefore share their data."""
    for interface, run in interfaces.items():
        CASES[f"set: {feature}, {interface}"] = Case(run, fill.busy, changes=False)


def changes(feature: str, data: Action, **interfaces: Action) -> None:
    for interface, run in interfaces.items():
        CASES[f"change: {feature}, {interface}"] = Case(run, data, changes=True)


def _publish(d: Data, items: list[dict[str, Any]], task: Any = scan, to: str = "default") -> None:
    for chunk in chunked(items, 500):
        jobs = [item | {"task": task.name, "partition_key": d.tenant} for item in chunk]
        d.http.post(f"{to}/jobs", jobs=jobs)


def _delayed(d: Data) -> list[dict[str, Any]]:
    return d.items_with(delay=lambda n: 60 + n)


def _enqueue_unique(d: Data) -> None:
    """Request every job twice."""
    for _ in range(2):
        scan.using(unique="until_started", partition_key=d.tenant).queue(d.items[::2])


def _fire_schedule(d: Data) -> None:
    with warnings.catch_warnings(action="ignore"):  # It warns that the queue is a real one.
        fire_schedule("nightly")


def _list_all(d: Data) -> None:
    view = queue.for_tenant(d.tenant)
    page = view.jobs("waiting")
    while page.next:
        page = view.jobs("waiting", after=page.next)


def _requeue_over_http(d: Data) -> None:
    while d.http.post("default/requeue", limit=1000)["ids"]:
        pass


def _bulk_action(d: Data, action: str) -> None:
    form = {"action": action, "index": "0", "select_across": "1", "_selected_action": "1"}
    d.admin.submit("/admin/vtrr_django/failedjob/", d.admin.post("/failedjob/", **form))


def _twice(call: Callable[[Data, str], object]) -> Action:
    return lambda d: [call(d, verb) for verb in ("pause", "resume")]


reads(
    "stats",
    Python=lambda d: queue.stats(),
    command=lambda d: command("stats"),
    admin=lambda d: d.admin.get("/queuestate/"),
    HTTP=lambda d: d.http.get("default/stats"),
)
reads("stats of failures", fill.failed, Python=lambda d: queue.stats())
reads("queues", HTTP=lambda d: d.http.get("queues"))
reads("minutes", HTTP=lambda d: d.http.get("default/minutes"))
reads("tasks", admin=lambda d: d.admin.get("tasks/"), HTTP=lambda d: d.http.get("default/tasks"))
for _name, _data in (("tenants", fill.busy), ("a tenant for each job", fill.many_tenants)):
    reads(
        _name,
        _data,
        Python=lambda d: queue.partitions(),
        command=lambda d: command("stats", "--tenants"),
        admin=lambda d: d.admin.get(),
        HTTP=lambda d: d.http.get("default/partitions"),
    )
    reads(
        f"health with {_name}",
        _data,
        command=lambda d: health_command(),
        HTTP=lambda d: d.http.get("health"),
    )
    reads(f"metrics with {_name}", _data, HTTP=lambda d: d.http.get("metrics"))
    reads(f"estimate with {_name}", _data, Python=lambda d: queue.estimate(d.tenant))
reads(
    "one tenant",
    Python=lambda d: queue.partitions(d.tenant),
    command=lambda d: command("stats", "--tenant", d.tenant),
    admin=lambda d: d.admin.get("partition/", key=d.tenant),
)
reads("a tenant's overview", admin=lambda d: d.admin.get("/queuestate/all/tenant/", key=d.tenant))
reads("ready jobs", Python=lambda d: queue.jobs(), admin=lambda d: d.admin.get("jobs/ready/"))
reads(
    "a small tenant's scheduled jobs",
    Python=lambda d: queue.for_tenant(d.tenants[9]).jobs("waiting"),
    admin=lambda d: d.admin.get("jobs/scheduled/", partition=d.tenants[9]),
)
reads("all of a tenant's jobs", Python=_list_all)
reads(
    "failed jobs",
    Python=lambda d: queue.for_tenant(d.tenant).jobs("failed"),
    command=lambda d: command("requeue", "--error", "503 Server", "--dry-run"),
    admin=lambda d: d.admin.get("/failedjob/"),
)
reads("completed jobs", admin=lambda d: d.admin.get("/completedjob/"))
reads("retries", admin=lambda d: d.admin.get("retries/"))
reads("a search", admin=lambda d: d.admin.get("search/", q="incoming/77.pdf"))
reads(
    "a job",
    Python=lambda d: queue.find(d.ids[-1]),
    admin=lambda d: d.admin.get("/queuestate/all/lookup/", q=d.ids[-1]),
    HTTP=lambda d: d.http.get(f"default/jobs/{d.ids[-1]}"),
)
reads(
    "batches",
    Python=lambda d: queue.batches(),
    admin=lambda d: d.admin.get("batches/"),
    HTTP=lambda d: d.http.get("default/batches"),
)
reads("a batch's estimate", Python=lambda d: queue.estimate_batch(d.batch))
reads("a small batch", admin=lambda d: d.admin.get(f"batch/{d.batch}/"))
reads("the purge's confirmation", admin=lambda d: d.admin.get("purge/"))
reads("the cancellation's confirmation", admin=lambda d: d.admin.post("cancel/", id=d.ids[:50]))
for _name, _data in (("an explanation", fill.busy), ("a lock's explanation", fill.locked)):
    reads(
        _name,
        _data,
        Python=lambda d: queue.explain(d.ids[-1]),
        command=lambda d: command("job", d.ids[-1]),
        admin=lambda d: d.admin.get(f"job/{d.ids[-1]}/"),
    )
reads("locks", fill.locked, admin=lambda d: d.admin.get(), command=lambda d: health_command())
reads(
    "a large batch",
    fill.batch,
    Python=lambda d: queue.find_batch(d.batch),
    admin=lambda d: d.admin.get(f"batch/{d.batch}/"),
    HTTP=lambda d: d.http.get(f"default/batches/{d.batch}"),
)
reads("a batch's failures", fill.failed_batch, Python=lambda d: queue.batch_failures(d.batch))

repeats(
    "pause and resume a queue",
    Python=_twice(lambda d, verb: getattr(queue, verb)()),
    command=_twice(lambda d, verb: command(verb)),
    admin=_twice(lambda d, verb: d.admin.post(f"do/{verb}/")),
    HTTP=_twice(lambda d, verb: d.http.post(f"default/{verb}")),
)
repeats(
    "pause and resume a tenant",
    Python=_twice(lambda d, verb: getattr(queue, verb)(d.tenant)),
    command=_twice(lambda d, verb: command(verb, "--tenant", d.tenant)),
    admin=_twice(lambda d, verb: d.admin.post(f"do/{verb}/", partition=d.tenant)),
    HTTP=_twice(lambda d, verb: d.http.post(f"default/{verb}", partition_key=d.tenant)),
)
repeats(
    "a tenant's rate",
    Python=lambda d: queue.set_partition(d.tenant, rate="900/m"),
    command=lambda d: command("share", "--tenant", d.tenant, "--rate", "900/m"),
    admin=lambda d: d.admin.post("do/configure/", partition=d.tenant, rate="900/m"),
)

changes(
    "enqueue",
    fill.nothing,
    Python=lambda d: d.enqueue(d.items),
    HTTP=lambda d: _publish(d, d.items),
)
changes("enqueue in a transaction", fill.nothing, Python=transaction.atomic(fill.waiting))
changes(
    "enqueue with delays",
    fill.nothing,
    Python=lambda d: d.enqueue(_delayed(d)),
    HTTP=lambda d: _publish(d, _delayed(d)),
)
changes(
    "enqueue with a backlog limit",
    fill.nothing,
    Python=lambda d: export.queue(d.tenant, d.items),
    HTTP=lambda d: _publish(d, d.items, export, "limited"),
)
changes("enqueue unique jobs", fill.nothing, Python=_enqueue_unique)
changes("enqueue unique jobs at a commit", fill.nothing, Python=transaction.atomic(_enqueue_unique))
changes("enqueue with locks", fill.nothing, Python=fill.locked)
changes("enqueue a batch", fill.nothing, Python=fill.batch)
changes("enqueue a schedule's jobs", fill.nothing, Python=_fire_schedule)
changes(
    "pause a task",
    fill.waiting,
    Python=lambda d: queue.pause_task(scan),
    command=lambda d: command("pause", "--task", scan.name),
    admin=lambda d: d.admin.post("do/pause_task/", task=scan.name),
)
changes(
    "resume a task",
    fill.paused_task,
    Python=lambda d: queue.resume_task(scan),
    command=lambda d: command("resume", "--task", scan.name),
    admin=lambda d: d.admin.post("do/resume_task/", task=scan.name),
)
changes(
    "cancel jobs",
    fill.waiting,
    Python=lambda d: queue.cancel(d.ids),
    command=lambda d: command("cancel", *d.ids),
)
changes("cancel jobs with locks", fill.locked, Python=lambda d: queue.cancel(d.ids))
changes(
    "cancel a batch",
    fill.batch,
    Python=lambda d: queue.cancel_batch(d.batch),
    admin=lambda d: d.admin.post("do/cancel_batch/", id=d.batch),
    HTTP=lambda d: d.http.post("default/cancel_batch", id=d.batch),
)
changes(
    "purge a queue",
    fill.waiting,
    Python=lambda d: queue.purge(),
    command=lambda d: command("purge", "--no-input"),
    admin=lambda d: d.admin.confirm("purge/"),
)
changes(
    "purge a tenant",
    fill.waiting,
    Python=lambda d: queue.purge(d.tenant),
    admin=lambda d: d.admin.confirm("purge/", key=d.tenant),
)
changes(
    "purge a task",
    fill.waiting,
    Python=lambda d: queue.purge_task(convert),
    command=lambda d: command("purge", "--task", convert.name, "--no-input"),
    admin=lambda d: d.admin.confirm("tasks/purge/", task=convert.name),
)
changes("purge jobs with locks", fill.locked, Python=lambda d: queue.purge())
changes("purge a batch", fill.batch, Python=lambda d: queue.purge())
changes(
    "requeue failed jobs",
    fill.failed,
    Python=lambda d: queue.requeue(limit=d.size),
    command=lambda d: command("requeue", "--all", "--limit", str(d.size)),
    admin=lambda d: d.admin.confirm("requeue/"),
    HTTP=_requeue_over_http,
)
changes("requeue a selection", fill.failed, admin=lambda d: _bulk_action(d, "requeue"))
changes("requeue a batch", fill.failed_batch, Python=lambda d: queue.requeue(limit=d.size))
changes("copy failed jobs", fill.failed, Python=lambda d: queue.copy(d.ids))
changes(
    "discard failed jobs",
    fill.failed,
    Python=lambda d: queue.discard(d.ids),
    admin=lambda d: _bulk_action(d, "discard"),
)
changes("run retries early", fill.retries, admin=lambda d: d.admin.confirm("retries/run/"))
changes(
    "erase a tenant",
    fill.busy,
    Python=lambda d: queue.erase(d.tenants[1]),
    command=lambda d: command("erase", "--tenant", d.tenants[1], "--no-input"),
    admin=lambda d: d.admin.confirm("erase/", key=d.tenants[1]),
)
changes("prune", fill.busy, command=lambda d: command("prune"))
changes("maintain", fill.busy, command=lambda d: command("reclaim"))
