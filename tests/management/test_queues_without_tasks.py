"""Without --queue, vtrr_worker only maintains a queue for which it has no task."""

import threading

import pytest

from tests.backend import tasks as django_tasks
from tests.contract.jobs import put as put_jobs
from tests.health.conftest import findings
from tests.management.manage import call
from tests.races.waiting import until
from vtrr_django.worker.fetcher import Fetcher

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


@pytest.fixture
def queues(make_queues):
    """A queue with a task, and one whose jobs a remote worker runs."""
    local, remote = make_queues({"TIME_SLICE": 0}, {"RESERVE": 1})
    local.task(name="local")(lambda self: None)
    return local, remote


def put(queue, task="remote"):
    [job_id] = queue.put_each(task, [("a", {})])
    return job_id


def burst(*arguments):
    return call("vtrr_worker", "--burst", *arguments)


def test_it_reclaims_and_leaves_the_jobs(queues, store, caplog):
    local, remote = queues
    put(local, "local"), put(remote), put(remote)
    remote.lease(worker_id="remote")
    remote.measure()
    store.lapse(remote.name, "remote")
    seen = [one.worker_id for one in remote.figures.workers()]
    burst()
    assert local.stats()["completed"] == 1
    assert (remote.depth().ready, remote.depth().scheduled) == (2, 0)
    assert [one.worker_id for one in remote.figures.workers()] == seen
    assert caplog.text.count(f"Queue {remote.name} has no registered tasks") == 1


def test_health_notices_a_forgotten_import(queues):
    put(queues[1])
    burst()
    found = findings(queues[1])["workers"]
    assert found.status == "warning"
    assert "import its tasks" in found.sentence


@pytest.mark.parametrize("options", [{}, {"CELERY_QUEUE": "old"}], ids=["vtrr_worker", "celery"])
def test_a_move_is_only_suspected_if_the_queue_has_no_tasks(make_queues, options):
    empty, used = make_queues(options, options and {"CELERY_QUEUE": "used"})
    used.task(name=f"{used.name}.task")(lambda self: None)
    for queue in (empty, used):
        [job_id] = put_jobs(queue.engine, "a")
        assert ("another queue" in findings(queue)["workers"].sentence) == (queue is empty)
        assert ("another queue" in queue.explain(job_id).reasons[0].hint) == (queue is empty)


def test_a_named_queue_is_leased(queues):
    job_id = put(remote := queues[1])
    burst("--queue", remote.name)
    assert "unknown_task" in remote.explain(job_id).codes


def test_a_task_that_a_job_imports_is_run(queues):
    local, remote = queues

    @local.task
    def import_late(self):
        remote.task(name="late")(lambda self: None).enqueue(partition_key="a")

    import_late.enqueue(partition_key="a")
    burst()
    assert remote.stats()["completed"] == 1


@pytest.mark.parametrize("is_listed", [True, False])
def test_django_tasks_run_even_if_their_queue_is_no_longer_listed(queues, settings, is_listed):
    other = queues[1]
    settings.TASKS = {"default": django_tasks.FAIR | {"QUEUES": ["default", other.name]}}
    django_tasks.echo.using(queue_name=other.name).enqueue(1, 2)
    other.has_django_tasks = False  # The worker is another process.
    if not is_listed:
        settings.TASKS = {"default": django_tasks.FAIR | {"QUEUES": ["default"]}}
    assert other.has_tasks == is_listed
    burst("--skip-checks")
    assert other.stats()["completed"] == 1


@pytest.mark.extended
def test_a_resumable_job_does_not_yield_to_such_a_queue(queues, monkeypatch):
    local, remote = queues
    runs, polled = [], threading.Event()
    checked = Fetcher.checked
    monkeypatch.setattr(Fetcher, "checked", lambda *a, **k: (checked(*a, **k), polled.set()))

    @local.task
    def long(self):
        runs.append(1)
        for number in self.iterate("numbers", range(5)):
            if number == 1:
                polled.clear()
                until(polled.is_set, "the other queue to be polled")

    put(remote), long.enqueue(partition_key="a")
    burst()
    assert (runs, local.stats()["completed"]) == ([1], 1)
