import pytest

from tests.contract.jobs import outcome, put
from tests.engine_calls import finish_and_lease
from vtrr_django.domain.job import OutcomeKind

pytestmark = pytest.mark.stores("sqlite", "redis")


@pytest.mark.parametrize("kind", ["ack", "fail", "retry", "snooze"])
def test_only_the_attempt_that_was_saved_is_confirmed_and_only_once(store, make_queue, kind):
    queue = make_queue()
    put(queue.engine, "a")
    [old] = queue.lease(1, "w")
    store.lapse(queue.name, "w")
    [new] = queue.lease(1, "w")
    outcomes = [outcome(OutcomeKind(kind), job, job=job) for job in (old, new)]
    queue.engine.finish(outcomes)  # The queue never gets this reply.
    assert not queue.renew(new)
    for expected in ([False, True], [False, False]):
        assert finish_and_lease(queue.source, outcomes, 0, worker_id="w")[0] == expected
