from tests.backend.tasks import framework


def on(queue, task, **options):
    """Return a task for this test's queue."""
    return task.using(queue_name=queue.name, **options)


def work(queue, *results, worker_id="me"):
    """Run a worker until the queue is empty, then refresh the results."""
    summary = queue.worker(worker_id=worker_id, poll_interval=0.005).run_burst()
    for result in results:
        result.refresh()
    return summary


def get_result(result_id):
    return framework.task_backends["default"].get_result(result_id)
