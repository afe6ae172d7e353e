"""Workers that promote due jobs at the same time keep each tenant's order."""

from tests.contract.jobs import drain, put
from tests.races.breakpoints import wrap_step
from tests.races.stores import crossing_rows
from tests.races.threads import Background, Halt
from vtrr_django.models import Job


@crossing_rows
def test_later_jobs_do_not_overtake_those_that_another_worker_is_promoting(
    store, make_queue, monkeypatch
):
    queue, halt = make_queue(), Halt()
    ids = put(queue.engine, *["a"] * 250, delay=100.0)
    [other] = put(queue.engine, "b", delay=300.0)
    store.advance(queue.name, 200)
    wrap_step(monkeypatch, queue, "promote jobs", halt.behind)
    worker = Background(lambda: queue.engine.reclaim(200))
    halt.reached()
    Job.objects.using(store.alias).filter(queue=queue.name, id=other).update(scheduled_at=1)
    assert [job.id for job in queue.lease(5)] == [other]
    halt.go_on()
    worker.result()
    assert [job.id for job in drain(queue.engine, batch=50)] == ids
