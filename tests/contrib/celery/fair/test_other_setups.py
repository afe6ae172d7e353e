"""Add-ons and settings that change how a worker runs its tasks."""

import celery
import pytest

from tests import launcher
from tests.contrib.celery.fair.project.plan import PROJECT
from tests.contrib.celery.fair.project.tasks import work
from tests.contrib.celery.fair.site import COMPLETED, outcome

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]

SEND_BATCHES = f"""
from {PROJECT}.celery import app
from {PROJECT}.batched import collect
for number in range(15, 30):
    collect.apply_async([number], ignore_result=True)
"""


def test_a_task_with_its_own_strategy_goes_through_the_broker(open_site):
    name = f"{PROJECT}.batched.collect"
    with open_site("redis", "redis", celery={"worker_prefetch_multiplier": 10}) as site:
        for number in range(15):  # This process doesn't know the task.
            site.app.send_task(name, [number])
        ended = launcher.run("-c", SEND_BATCHES, env=site.environment())
        assert ended.status == 0, ended.err
        assert len(site.queue.jobs("ready").jobs) == 15

        worker = site.start_worker("prefork", "--include", f"{PROJECT}.batched")
        assert sorted(sum(site.recorded("batch", "ran", 3), ())) == list(range(30))
        assert outcome(work.delay("other")) == "other"
        assert site.outcomes(16) == [COMPLETED] * 16
        assert f"stay in the broker and are not fair: {name}." in worker.err


@pytest.mark.skipif(celery.VERSION < (5, 7), reason="The setting is new in Celery 5.7.")
def test_a_spawned_pool_process_keeps_the_tenant_and_the_queue(open_site, key):
    settings = {"worker_pool_start_method": "spawn", "worker_proc_alive_timeout": 60}
    scope = {"TENANT_SCOPE": f"{PROJECT}.tasks.scope"}
    with open_site("redis", "redis", celery=settings, vtrr=scope) as site:
        site.start_worker("prefork", "-c", "1")
        (work.si("first", ["retry"], ["send", work.si("child")]) | work.si("next")).delay()
        assert site.outcomes(4) == [COMPLETED] * 4
        assert [start[:3] for start in site.starts()] == [
            (key, label, key) for label in ("first", "first", "child", "next")
        ]


def test_a_worker_warns_of_unfair_queues_and_of_a_newer_celery(open_site):
    with open_site("redis", "redis") as site:
        worker = site.start_worker("solo", "--include", f"{PROJECT}.next_celery")
        main, mail, plain = map(site.plan.celery_queue, ("main", "mail", "plain"))
        assert f"Fair queues of this worker: {main}, {mail}. Not fair: {plain}." in worker.err
        assert worker.err.count("Celery 5.100.0b1 is newer than") == 1


def test_a_slow_receiver_does_not_make_a_worker_lease_more_than_it_can_run(open_site):
    with open_site("redis", "redis") as site:
        results = [work.delay(number, ["wait", site.flag()]) for number in range(3)]
        worker = site.start_worker("prefork", "-c", "1", "--include", f"{PROJECT}.slow_receiver")
        site.starts(1)
        assert [f"[{result.id}] received" in worker.err for result in results] == [
            True,
            False,
            False,
        ]
