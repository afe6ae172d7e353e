"""Every runner keeps a reserved slot free, and wakes for the tenant that may use it."""

from contextlib import ExitStack
from types import MappingProxyType

import pytest
from django.db.models import Sum

from tests.contrib.celery.conftest import _django_db_helper  # noqa: F401 - a fixture
from tests.runners import runners
from vtrr_django.models import WorkerSighting

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.extended]


@pytest.mark.parametrize(
    "kind", [runners.Worker, runners.OneCeleryTask, runners.MakeFair, runners.RemoteWorker]
)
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


def test_a_celery_worker_warns_if_it_prefetches_triggers(
    tmp_path, django_db_setup, django_db_blocker
):
    class Prefetching(runners.OneCeleryTask):
        plain, multiplier = MappingProxyType({"RESERVE": 1}), "4"

    with django_db_blocker.unblock(), ExitStack() as stack:
        runner = Prefetching(tmp_path, stack)
        runner.until(lambda: f"Queue {runner.queue.name} has a RESERVE" in runner.log())
