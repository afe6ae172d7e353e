"""Every runner keeps slots free for ``RESERVE`` and ``LIMIT``, and wakes when it may use them."""

from contextlib import ExitStack
from types import MappingProxyType

import pytest
from django.db.models import Sum

from tests.contrib.celery.conftest import _django_db_helper  # noqa: F401 - a fixture
from tests.runners import runners
from vtrr_django.models import WorkerSighting

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.extended]

every_runner = pytest.mark.parametrize(
    "kind", [runners.Worker, runners.OneCeleryTask, runners.MakeFair, runners.RemoteWorker]
)


@every_runner
def test_two_flooding_tenants_leave_a_slot_for_newcomers(
    kind, tmp_path, django_db_setup, django_db_blocker
):
    plain = {"COST": "runtime", "MAX_CONCURRENCY": 4, "RESERVE": 1, "PREFETCH": 10}
    with django_db_blocker.unblock(), ExitStack() as stack:
        runner = type(kind.__name__, (kind,), {"slots": 4, "plain": plain})(tmp_path, stack)
        stack.callback((flag := tmp_path / "flag").touch)
        for number, key in enumerate("ab" * 4):
            runner.enqueue(f"flood {number}", ["wait", str(flag)], partition_key=key)

        def floods():
            return sum("flood" in label for label in runner.journal.first_words("start"))

        runner.until(lambda: floods() >= 3)
        for key in "cdc":
            assert runner.run(key, partition_key=key).status == "completed"
        assert floods() == 3
        reports = WorkerSighting.objects.filter(queue=runner.queue.name)
        runner.until(lambda: reports.aggregate(sum=Sum("slots"))["sum"] == 4)
        assert "PREFETCH_MULTIPLIER" not in runner.log()


@every_runner
def test_a_queue_runs_no_more_jobs_than_its_limit(
    kind, tmp_path, django_db_setup, django_db_blocker
):
    with django_db_blocker.unblock(), ExitStack() as stack:
        runner = type(kind.__name__, (kind,), {"slots": 3, "plain": {"LIMIT": 2}})(tmp_path, stack)
        with runner.running("first", partition_key="a"):
            with runner.running("second", partition_key="b"):
                waiting = [runner.enqueue(key, partition_key=key) for key in "cde"]
                assert runner.run("other", kind="soft", partition_key="c").status == "completed"
                assert all("queue_limit" in runner.queue.explain(one).codes for one in waiting)
            assert [runner.finished(one).status for one in waiting] == ["completed"] * 3


@pytest.mark.parametrize(
    "kind", [runners.Worker, runners.OneCeleryTask, runners.SeveralCeleryTasks]
)
def test_a_crash_frees_the_limit_before_its_lease_expires(
    kind, tmp_path, django_db_setup, django_db_blocker
):
    plain = {"LIMIT": 2, "LEASE_SECONDS": 600}
    with django_db_blocker.unblock(), ExitStack() as stack:
        runner = type(kind.__name__, (kind,), {"slots": 3, "plain": plain})(tmp_path, stack)
        with runner.running("healthy", partition_key="a"):
            assert runner.run("bad", ["crash"], partition_key="b").status == "completed"
            assert [one["timeouts"] for one in runner.attempts("bad")] == [0, 1]
            if kind.uses_triggers:  # Its own process has survived.
                assert len(runner.attempts("healthy")) == 1


def test_a_celery_worker_warns_if_it_prefetches_triggers(
    tmp_path, django_db_setup, django_db_blocker
):
    class Prefetching(runners.OneCeleryTask):
        plain, multiplier = MappingProxyType({"RESERVE": 1}), "4"

    with django_db_blocker.unblock(), ExitStack() as stack:
        runner = Prefetching(tmp_path, stack)
        runner.until(lambda: f"Queue {runner.queue.name} has a RESERVE" in runner.log())
