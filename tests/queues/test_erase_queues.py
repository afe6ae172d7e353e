"""Erasing a tenant whose jobs enqueue their next stages in other queues."""

from unittest import mock

import pytest
from django.core.management import CommandError

from tests.contract.jobs import kill, put
from tests.contract.stores import every_store
from tests.management.manage import call
from tests.queues.batches.helpers import Tasks
from tests.queues.test_erase import after_history
from vtrr_django import StoreUnavailable

pytestmark = every_store


@pytest.fixture
def queues(make_queues):
    return make_queues({}, {})


def erase(*arguments):
    return call("vtrr_erase", "--tenant=acme", "--no-input", *arguments)


def paused(queues):
    return [any(one.paused for one in queue.partitions("acme")) for queue in queues]


def assert_gone(store, queues):
    for queue in queues:
        queue.archive()
        assert (queue.partitions(), any(store.history(queue.name).values())) == ([], False)


def start(queue):
    put(queue.engine, "acme")
    [job] = queue.lease(1)
    return job


def break_store(queue):
    down = mock.Mock(side_effect=StoreUnavailable("simulated outage"))
    return mock.patch.multiple(queue.engine, pause=down, jobs=down, partitions=down)


@pytest.mark.parametrize("selects", [False, True])
def test_the_next_stage_of_an_awaited_job_never_runs(store, queues, monkeypatch, selects):
    api, files = queues
    running = start(files)

    def finish(seconds):
        put(api.engine, "acme")
        assert (files.ack(running), api.lease(1)) == (True, [])

    monkeypatch.setattr("vtrr_django.management.commands.vtrr_erase.sleep", finish)
    out = erase("--wait=30", *[f"--queue={api.name}"] * selects)

    assert f"Erased tenant 'acme' in queue {api.name}. Deleted jobs: 1 waiting" in out
    assert_gone(store, [api] if selects else queues)


def test_without_waiting_the_tenant_stays_paused_everywhere(store, queues):
    running = start(queues[1])
    with pytest.raises(CommandError, match="partly erased"):
        erase()
    assert paused(queues) == [True, True]
    queues[1].ack(running)
    erase()
    assert_gone(store, queues)


def test_an_expired_lease_in_another_queue_is_not_awaited(store, queues):
    api, files = queues
    put(files.engine, "acme")
    files.lease(1, "dead")
    store.lapse(files.name, "dead")
    assert erase(f"--queue={api.name}").startswith("Erased")


def test_a_job_that_ends_during_a_pass_is_not_missed(store, queues, monkeypatch):
    api, files = queues
    kill(files.engine, "acme")
    running = start(files)
    after_history(monkeypatch, files, lambda: (put(api.engine, "acme"), files.ack(running)))
    erase()
    assert_gone(store, queues)


def test_a_job_that_arrives_at_the_very_end_is_not_missed(store, queues, monkeypatch):
    last = queues[1].engine
    erase_partition, arrivals = last.erase_partition, ["acme"]

    def arrive_first(key):
        if arrivals:
            put(last, arrivals.pop())
        erase_partition(key)

    monkeypatch.setattr(last, "erase_partition", arrive_first)
    erase()
    assert_gone(store, queues)


@pytest.mark.parametrize("is_down", [False, True])
def test_a_later_queues_batch_does_not_call_back(store, queues, monkeypatch, is_down):
    api, files = queues
    with files.batch(then=Tasks(api).then, partition_key="acme") as batch:
        api.task(name="member")(lambda self: None).enqueue()
    delete_history, callbacks = api.engine.erase, []

    def maintain_first(key):
        callbacks.append(files.finish_batches())
        return delete_history(key)

    monkeypatch.setattr(api.engine, "erase", maintain_first)
    if is_down:
        with break_store(files), pytest.raises(CommandError, match="simulated outage"):
            erase()
    else:
        erase()
    assert (set(callbacks), files.find_batch(batch.id), api.depth().ready) == ({0}, None, 0)


def test_an_unavailable_queue_keeps_the_tenant_paused_in_the_others(queues, capsys):
    api, files = queues
    put(api.engine, "acme")
    with break_store(files), pytest.raises(CommandError, match=files.name):
        erase("--wait=3600")
    assert (paused([api]), api.depth().ready) == ([True], 0)
    assert f"stays paused in these queues: {api.name}." in capsys.readouterr().err

    with break_store(files):
        erase(f"--queue={api.name}")
    assert paused([api]) == [False]
    assert f"Could not check queue {files.name}" in capsys.readouterr().err


def test_a_batch_of_a_queue_that_was_not_selected_is_reported(queues, capsys):
    api, files = queues
    with files.batch(then=Tasks(api).then, partition_key="acme"):
        api.task(name="member")(lambda self: None).enqueue()
    erase(f"--queue={api.name}")
    assert f"still has jobs or batches in queue {files.name}" in capsys.readouterr().err
