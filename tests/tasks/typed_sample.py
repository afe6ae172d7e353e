"""Input for mypy. It is never run."""

from datetime import date, timedelta
from decimal import Decimal
from typing import Any, assert_type
from uuid import UUID

from django_tasks import TaskContext as DjangoContext
from django_tasks import TaskResult, task

from vtrr_django import TenantQueue, get_queue
from vtrr_django.backend import fair_task, using
from vtrr_django.tasks import Task
from vtrr_django.worker import TaskContext

queue = get_queue()


@queue.task(bind=False, name="docs.process", aliases=["docs.tasks.old_name"])
def process(doc_id: UUID, due: date, price: Decimal) -> int:
    return 1


@queue.task
def remind(self: TaskContext, order_id: int, language: str = "en") -> None: ...


@queue.task(max_retries=5)
async def expire(self: Any, *, expires: str) -> None: ...


@queue.handler(aliases=["Memo"])
def handle(message: object) -> None: ...


@task
def invoice(number: int) -> None: ...


async def view(pk: UUID, today: date, price: Decimal) -> list[Task]:
    soon = process.using(partition_key=pk, expires=timedelta(minutes=5))
    assert_type(soon.enqueue(pk, today, price), str)
    assert_type(process(pk, today, price), int)
    await remind.using(priority=1).using(delay=5).aenqueue(41, language="de")
    expire.using(expires=60).enqueue(expires="never")
    remind.enqueue(41, partition_key="acme", delay=5)

    soon.enqueue(pk, today, 0.1)  # error: arg-type
    soon.enqueue(pk, today)  # error: call-arg
    remind.using(partition_key=1).enqueue(41, langauge="de")  # error: call-arg
    await remind.using(partition_key=1).aenqueue("41")  # error: arg-type
    expire.using(partition_key=1).enqueue(expires=60)  # error: arg-type
    remind.using(priorty=1)  # error: call-arg
    remind.using(expires="soon")  # error: arg-type

    using(invoice, partition_key=pk, expires=60, run_after=timedelta(seconds=1)).enqueue(7)
    using(invoice, partition_key="acme").enqueue("7")  # error: arg-type
    using(invoice, partiton_key="acme")  # error: call-arg
    return [process, remind, expire]


@fair_task
async def count_pages(doc_id: int) -> int:
    return 1


@fair_task(max_retries=5, time_limit=timedelta(minutes=1), queue_name="documents")
def convert(doc_id: int, *, language: str = "en") -> str:
    return "a.pdf"


@fair_task(takes_context=True, soft_time_limit=30)
def notify(context: DjangoContext, doc_id: int) -> None: ...


async def django_tasks() -> TaskResult[str]:
    result = using(convert, max_retries=0).enqueue(42, language="de")
    assert_type(result.task.partition_key, str | None)
    assert_type(convert.get_result(result.id).return_value, str)
    assert_type((await count_pages.aenqueue(42)).return_value, int)
    notify.using(priority=1).enqueue(42)
    using(invoice, max_retries=5, soft_time_limit=30, time_limit=60).enqueue(7)

    convert.enqueue("42")  # error: arg-type
    notify.enqueue()  # error: call-arg
    fair_task(max_retries="5")  # error: call-overload
    fair_task(time_limt=60)  # error: call-overload
    return result


def tenant_page(org_id: int, maybe: int | None, job_id: UUID) -> TenantQueue:
    mine = queue.for_tenant(org_id)
    page = mine.jobs("failed")
    assert_type(mine.jobs("failed", after=page.next).jobs[0].reason, str)
    assert_type(mine.cancel([job_id]), list[str])
    assert_type(mine.batches()[0].name, str | None)

    queue.for_tenant(maybe)  # error: arg-type
    mine.jobs("ready")  # error: arg-type
    _ = mine.find(job_id).status  # error: union-attr
    mine.purge(partition_key=None)  # error: call-arg
    return mine
