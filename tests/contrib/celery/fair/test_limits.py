"""Limits under make_fair(). Celery's tracer runs the tasks in this process."""

import pytest
from celery import chain, chord, group
from celery.app.trace import build_tracer
from django.db import transaction

from tests.contrib.celery.fair.project.tasks import add, total, work
from vtrr_django import ConfigurationError, QuotaExceeded
from vtrr_django.domain.context.current_job import CURRENT_JOB

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


@pytest.fixture
def site(open_site):
    with open_site(PARTITION_BACKLOG=0) as site:
        yield site


def run(site, task, *args, **request):
    """Run a task as a worker's pool does, and return its result."""
    task = site.app.tasks[task if isinstance(task, str) else task.name]
    request = {"id": "id", "delivery_info": {}, **request}
    return build_tracer(task.name, task, app=site.app)("id", args, {}, request).retval


def test_a_rejected_task_is_neither_stored_nor_published(site, key):
    for signature in (add.s(1, 2), chain(add.s(1, 2), add.s(3)), chord([add.s(1, 2)], total.s())):
        with pytest.raises(QuotaExceeded) as caught:
            signature.delay()
        assert caught.value.partition_key == key
    with transaction.atomic(), pytest.raises(QuotaExceeded):
        add.delay(1, 2)
    assert site.jobs() + site.jobs("scheduled") + site.published() == []


def test_a_task_that_sends_another_is_limited(site):
    result = run(site, work, "a", ["send", add.s(1, 2)])
    assert result.type is QuotaExceeded
    assert site.jobs() == []


@pytest.mark.extended
def test_work_that_was_accepted_continues(site):
    run(site, work, "retry", ["retry"])
    run(site, work, "replace", ["replace", add.s(1, 2)])
    run(site, work, "chain", chain=[add.si(1, 2)])
    run(site, work, "callbacks", callbacks=[group(add.si(1, 2), add.si(3, 4))])
    run(site, work, "errback", ["fail"], errbacks=[total.si([1])])
    site.app.backend.apply_chord(("group", [site.app.AsyncResult("id")]), total.s())
    run(site, add, 1, 2, chord=total.s(), group="group")
    run(site, "celery.chord_unlock", "group", total.s(), 1, None, [])
    names = [job.task_name for job in site.jobs() + site.jobs("scheduled")]
    assert sorted(names) == [add.name] * 4 + [total.name] * 3 + [work.name]


def invalid_rate(key):
    return "fast"


def test_an_invalid_plan_rejects_new_tasks_but_not_retries(open_site, key):
    with open_site(PARTITION_RATE=f"{__name__}.invalid_rate") as site:
        with pytest.raises(ConfigurationError, match="PARTITION_RATE"):
            add.delay(1, 2)
        run(site, work, "retry", ["retry"])
        assert ([job.task_name for job in site.jobs()], site.published()) == ([work.name], [])


def test_a_throttle_from_a_transaction_applies_before_the_retry_is_stored(open_site, key):
    with open_site("postgres") as site:
        add.delay(1, 2)
        token = CURRENT_JOB.set(site.queue.lease()[0])
        with transaction.atomic("postgres"):
            site.queue.throttle(60)
            add.apply_async((1, 2), retries=1)
            transaction.set_rollback(True, "postgres")
        CURRENT_JOB.reset(token)
        assert (len(site.jobs()), site.queue.lease()) == (1, [])
