"""A task whose base class would be skipped is postponed. Real workers are in contrib/celery."""

import celery
import pytest
from celery.contrib.django.task import DjangoTask

from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")


class TenantTask(celery.Task):
    def __call__(self, *args, **kwargs):
        raise AssertionError("Only Celery calls this.")


def run_worker(queue):
    return queue.worker(poll_interval=0.005).run_burst()


@pytest.mark.parametrize("run", [run_worker, run_jobs])
def test_a_job_is_postponed_without_using_a_retry(make_queue, caplog, run):
    queue, ran = make_queue(), []
    export = queue.task(base=TenantTask, name="export", max_retries=0)(lambda self: ran.append(1))
    other = queue.task(name="other")(lambda self: None)
    job_id, _ = export.queue("acme", [{}, {}])
    other.enqueue(partition_key="acme")

    summary = run(queue)

    assert (ran, summary.succeeded, summary.snoozed) == ([], 1, 2)
    assert queue.job(job_id).delivery_count == 0
    [record] = [one for one in caplog.records if one.levelname == "ERROR"]
    for text in ("'export'", f"{__name__}.TenantTask", "TENANT_SCOPE"):
        assert text in record.getMessage()
    reason = queue.explain(job_id).reasons[0]
    assert (reason.code, reason.blocking) == ("refused", True)
    assert "TENANT_SCOPE" in reason.hint

    queue.run_now(job_id)
    assert "refused" in queue.explain(job_id).codes


@pytest.mark.stores("sqlite")
def test_celerys_own_classes_are_not_refused(make_queue):
    queue = make_queue()
    for base in (celery.Task, DjangoTask, celery.Celery(set_as_current=False).Task):
        task = queue.task(base=base, name=f"task-{id(base)}")(lambda self: None)
        task.enqueue(partition_key="acme")
    assert run_worker(queue).succeeded == 3


@pytest.mark.stores("sqlite")
def test_an_apps_class_is_refused_if_the_project_has_replaced_it(make_queue):
    queue, app = make_queue(), celery.Celery(task_cls=TenantTask, set_as_current=False)
    queue.task(base=app.Task, name="export")(lambda self: None).enqueue(partition_key="acme")
    assert run_worker(queue).snoozed == 1
