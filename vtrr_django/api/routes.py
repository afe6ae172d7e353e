"""The API's routes. The URL patterns and the OpenAPI document are generated from this list."""

from typing import Final

from vtrr_django.api import batches, leases, queries, queue_actions, task_names

# The methods of one path must be adjacent. The first one names the URL.
ENDPOINTS: Final = (
    queue_actions.publish,
    leases.claim,
    leases.ack,
    leases.change,
    queries.job,
    leases.fail,
    leases.finish,
    leases.renew,
    batches.progress,
    batches.stop,
    batches.batches,
    batches.batch,
    batches.cancel_batch,
    queries.stats,
    queries.partitions,
    queries.minutes,
    task_names.tasks,
    queue_actions.pause,
    queue_actions.resume,
    queue_actions.throttle,
    queue_actions.requeue,
    queries.queues,
    queries.metrics,
    queries.health,
)
