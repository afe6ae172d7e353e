"""Pausing one of Celery's own tasks."""

import pytest
from django.core.management import CommandError

from tests.contrib.celery.fair.project import tasks
from tests.management.manage import call
from tests.races.waiting import until
from vtrr_django import ConfigurationError, ValidationError

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


def test_a_task_is_only_known_to_the_queue_that_it_is_routed_to(site):
    site.mail.pause_task("send_mail")
    assert site.mail.paused_tasks() == [tasks.send_mail.name]
    with pytest.raises(ValidationError, match="only has the tasks that are sent to the Celery"):
        site.queue.pause_task(tasks.send_mail)
    tasks.send_mail.apply_async(["a"], queue=site.queue.holds_for)
    site.queue.pause_task(tasks.send_mail)
    assert site.queue.lease() == []


def test_a_task_that_stays_in_the_broker_is_refused(site):
    site.app.task(name="batched", Strategy="celery_batches:strategy", shared=False)(tasks.perform)
    for name in ("batched", "celery.chord_unlock"):
        with pytest.raises(ConfigurationError, match="leaves it in Celery's broker"):
            site.queue.pause_task(name)
    assert site.queue.paused_tasks() == []


def test_a_router_that_needs_arguments_is_no_obstacle(open_site):
    with open_site() as site:
        site.app.conf.task_routes = [lambda name, args, *rest, **more: {"queue": args[0]}]
        tasks.work.delay(site.queue.holds_for)
        site.queue.pause_task("work")
        assert site.queue.paused_tasks() == [tasks.work.name]


def test_paused_tasks_are_not_sent_to_the_broker(site):
    tasks.work.delay("ready")
    tasks.work.apply_async(["delayed"], countdown=600)
    other = tasks.add.delay(1, 2)
    site.queue.pause_task(tasks.work)
    site.remove_make_fair()
    with pytest.raises(CommandError, match="2"):
        call("vtrr_send_to_celery")
    assert [message.headers["id"] for message in site.published()] == [other.id]


@pytest.mark.extended
def test_jobs_that_wait_for_celerys_rate_limit_are_taken_back(open_site):
    with open_site("redis", "redis") as site:
        for number in range(3):
            tasks.hourly.delay(number)
        site.start_worker("prefork")
        site.outcomes(1)
        until(lambda: len(site.jobs("leased")) == 2, "two parked jobs")
        site.queue.pause_task(tasks.hourly)
        until(lambda: len(site.jobs("scheduled")) == 2, "two jobs that are set aside")
        tasks.work.delay("other")
        assert site.labels(2) == [0, "other"]
