"""A lock's holder is in a queue that was removed from the settings."""

import pytest
from django.core.management import CommandError

from tests.management import manage
from tests.management.manage import call
from tests.queues.locks.helpers import put, run, take
from tests.queues.locks.test_monitoring import stalls


@pytest.fixture
def remove(queues, settings):
    """A function that removes the first queue."""
    name = queues[1].name
    return lambda: setattr(settings, "VTRR", {"QUEUES": {name: settings.VTRR["QUEUES"][name]}})


def test_it_is_named_and_only_the_command_frees_its_lock(queues, remove, settings, clock):
    old, queue = queues
    (holder, _), [waiting], both = put(old, "AB"), put(queue, "C"), settings.VTRR
    assert (stalls(queue), queue.explain(waiting).reasons[0].hint) == ([], "")
    with pytest.raises(CommandError, match="still in the settings"):
        call("vtrr_unlock", queue=old.name)
    remove()
    queue.reclaim()
    take(queue, "")
    command, [stall] = f"vtrr_unlock --queue={old.name}", stalls(queue)
    assert stall.status == "warning"
    with pytest.raises(CommandError) as error:
        call("vtrr_job", holder)
    for text in (stall.sentence, call("vtrr_job", waiting), str(error.value)):
        assert (holder in text, command in text) == (True, True)
    with pytest.raises(CommandError, match=f"with locks: {old.name}"):
        call("vtrr_unlock", queue="typo")
    assert "2 jobs" in call(*command.split(), "--no-input")
    run(queue, "C")
    settings.VTRR = both
    clock.advance(86_401)
    run(old, "A", "B")


def test_a_queue_that_another_release_runs_is_left_alone(queues, remove, clock):
    old, queue = queues
    put(old, "A")
    put(queue, "B")
    old.measure("worker")
    remove()
    assert stalls(queue) == []
    with pytest.raises(CommandError, match="Stop its workers"):
        call("vtrr_unlock", queue=old.name, interactive=False)
    clock.advance(121)
    assert len(stalls(queue)) == 1


@pytest.mark.extended
def test_from_a_shell(tmp_path):
    job = {"task": "t", "partition_key": "a", "lock": "x"}
    script = f"import vtrr_django\nfor name in 'ab': vtrr_django.get_queue(name).put_all([{job}])"
    manage.run(tmp_path, "migrate")
    manage.run(tmp_path, "shell", "-c", script, vtrr={"QUEUES": {"a": {}, "b": {}}})
    ended = manage.run(
        tmp_path, "vtrr_unlock", "--queue=a", "--no-input", vtrr={"QUEUES": {"b": {}}}
    )
    assert (ended.status, "1 other job can run" in ended.out) == (0, True), ended
