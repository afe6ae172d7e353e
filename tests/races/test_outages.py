"""A process that uses a queue directly while its store is unavailable."""

import pytest

pytestmark = pytest.mark.extended


@pytest.mark.disrupts_store
@pytest.mark.stores("postgres", "redis", slow=["sqlite", "mariadb"])
def test_a_caller_gets_store_unavailable_and_can_continue_after_the_outage(
    store, make_queue, make_process_group
):
    queue = make_queue(RELIABLE_ENQUEUE=False)
    group = make_process_group(queue)
    process = group.start("use_through_an_outage")
    group.heard("in")
    with store.server().away():
        group.flag("away")
        group.heard("refused")
    group.flag("back")
    group.join(process)
    ran = group.journal.said("run")
    assert ran
    assert all(acked for _, acked in ran)
    assert store.live(queue.name) == {}
