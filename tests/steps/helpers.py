from contextlib import contextmanager
from uuid import uuid4

from tests.worker.fakes import Running
from vtrr_django.testing import run_jobs


def enqueue(queue, function, tenant="a", **options):
    queue.runnables.pop(function.__name__, None)  # A test may run several versions in turn.
    task = queue.task(name=function.__name__, store_result=True, bind=True, **options)(function)
    return task.enqueue(partition_key=tenant)


def run(queue, function, *, interrupt=True, **options):
    """Run a job to its end, and return it."""
    job_id = enqueue(queue, function, **options)
    run_jobs(queue, interrupt=interrupt)
    return queue.find(job_id)


def run_through_crashes(store, queue, function, **options):
    """Run a job to its end, although it may raise SystemExit or snooze twice, and return it."""
    job_id = enqueue(queue, function, **options)
    for _ in range(3):
        run_jobs(queue)
        store.advance(queue.name, 3600)
    return queue.find(job_id)


def load(folder, source, /, **names):
    """Return the function ``task`` from the source of a module that has the given globals."""
    (path := folder / f"task{uuid4().hex}.py").write_text(source)
    exec(compile(source, path, "exec"), names)  # noqa: S102
    return names["task"]


def fails(times=1, error=OSError):
    """Return a function that raises an exception on its first calls."""
    errors = [error] * times

    def call():
        if errors:
            raise errors.pop()

    return call


@contextmanager
def working(queue, **options):
    running = Running(queue.worker(poll_interval=0.01, backoff_interval=0.01, **options))
    try:
        yield running.worker
    finally:
        running.worker.stop()
        running.end()


def collect(queue, items, *, is_async=False, **options):
    """Return the items of a job. Its function gets called on every run."""
    seen = []

    def task(self):
        for item in self.iterate("items", items(), **options):
            seen.append(item)

    async def async_task(self):
        async for item in self.aiterate("items", items(), **options):
            seen.append(item)

    job = run(queue, async_task if is_async else task)
    assert job.status == "completed", job.traceback
    count = sum(map(len, seen)) if options else len(seen)
    assert (job.progress.done, job.progress.total) == (count, count)
    return seen
