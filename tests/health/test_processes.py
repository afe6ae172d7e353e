"""Health checks of a real worker process that hangs, works and is killed."""

import pytest

from tests.health.conftest import age, findings, status
from tests.races.roles import Note
from tests.races.waiting import until
from vtrr_django.execution import maintenance

pytestmark = pytest.mark.extended


def work(part):
    """Run a worker that hangs until the flag "lease" is set, and then in its first job."""
    maintenance.MEASURE_INTERVAL = 0.1
    lease = part.queue.source.exchange

    def hang(*args, **options):
        part.wait_for("lease")
        return lease(*args, **options)

    @part.queue.handler
    def handle(message: Note):
        part.say("run")
        part.wait_for("never")

    part.queue.source.exchange = hang
    part.queue.worker(poll_interval=0.02, backoff_interval=0.02, worker_id="worker-9").run()


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb", "redis"])
def test_worker_that_hangs_recovers_and_is_killed(make_queue, make_process_group, no_grace_period):
    def wait_until_seen():
        until(lambda: findings(queue)["workers"].facts["alive"] == 1, "the worker to be seen")

    def is_missed():
        age(queue, 61, totals=False)  # The server may still apply the worker's last write.
        return findings(queue)["workers"].facts["alive"] == 0

    queue = make_queue()
    crew = make_process_group(queue)
    for number in range(2):
        queue.publish(Note(number), partition_key="acme")
    worker = crew.start(f"{__name__}:work")
    wait_until_seen()
    until(lambda: status(queue, "workers") == "critical", "the hang to be reported")
    assert "worker-9" in findings(queue)["workers"].sentence

    crew.flag("lease")
    crew.heard("run")
    age(queue, 61, totals=False)
    wait_until_seen()  # It keeps reporting while it runs a long job.
    assert status(queue, "workers") == "ok"

    crew.kill(worker)
    until(is_missed, "the worker to be missed")
    assert status(queue, "workers") == "critical"
