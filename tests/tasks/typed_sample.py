"""Input for mypy. It is never run."""

from datetime import date, timedelta
from decimal import Decimal
from typing import Any, assert_type
from uuid import UUID

from django_tasks import task

from vtrr_django import get_queue
from vtrr_django.backend import using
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
