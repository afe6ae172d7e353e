"""Bulk actions with store outages, bad rows, killed processes and concurrent requests."""

import os
import signal
import time
from contextlib import contextmanager
from unittest.mock import Mock

import pytest
from django.contrib.auth.models import User
from django.db.models import QuerySet
from django.test import override_settings

from tests.admin.helpers import (
    BULK_ACTIONS,
    JSON,
    LIMITS,
    RUN,
    add_failed,
    confirmation,
    error_message,
    fail_jobs,
    failed_ids,
    finish,
    get_page,
    ids,
    intercept,
    log_in,
    logged,
    messages,
    run,
    start,
)
from tests.admin.html import numbers
from tests.races.threads import Background, Halt, together
from tests.races.waiting import WAIT_TIMEOUT, until
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import (
    FailedJob,
    Job,
)

pytestmark = [
    pytest.mark.extended,
    pytest.mark.usefixtures("small_chunks"),
    pytest.mark.stores("sqlite"),
]


def assert_done_once(queue, action, job_ids):
    live = [job.parent_id if action == "copy" else job.id for job in queue.jobs().jobs]
    assert sorted(live) == ([] if action == "discard" else sorted(job_ids))
    assert failed_ids(queue.config.database) == (set(job_ids) if action == "copy" else set())


@pytest.mark.parametrize("action", BULK_ACTIONS)
def test_action_continues_after_an_outage_in_the_middle_of_a_batch(
    alias, root, monkeypatch, action
):
    def unreliable(original, job_ids, call):
        if call in (4, 5):
            raise StoreUnavailable("outage of <db>")
        return original(job_ids)

    rows = [row for name in ("one", "two") * 3 for row in add_failed(alias, name)]
    intercept(monkeypatch, action, unreliable)
    url = start(root, action).url

    data = root.post(url, headers=JSON).json()
    assert "of <db>" in data["trouble"]
    # Copies are counted only when their whole batch is done.
    assert numbers(data["text"]) == [2 if action == "copy" else 3, 6]
    response = root.post(url)
    assert "of <db>" in get_page(root, response.url).one(".messagelist .error").text

    assert messages(finish(root, response)) == [("success", 6)]
    live = sorted(job.parent_id or job.id for job in Job.objects.all())
    assert live == ([] if action == "discard" else sorted(ids(rows)))
    assert failed_ids() == (ids(rows) if action == "copy" else set())


def lose_first_response(original, job_ids, call):
    done = original(job_ids)
    if call == 1:
        raise StoreUnavailable("outage")
    return done


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_lost_response_does_not_duplicate_copies(queue, root, monkeypatch):
    job_ids = fail_jobs(queue, 3)
    intercept(monkeypatch, "copy", lose_first_response)

    response = start(root, "copy")

    assert "outage" in error_message(response)
    assert messages(finish(root, response)) == [("success", 3)]
    assert_done_once(queue, "copy", job_ids)


def test_job_edited_after_it_was_copied_does_not_block_the_others(queue, root, monkeypatch):
    job_ids = fail_jobs(queue, 3)
    intercept(monkeypatch, "copy", lose_first_response)
    response = start(root, "copy")
    FailedJob.objects.filter(id=job_ids[0]).update(payload='{"args": [1], "kwargs": {}}')

    assert messages(finish(root, response)) == [("success", 2), ("warning", 1)]
    assert_done_once(queue, "copy", job_ids)


def test_jobs_done_before_an_error_are_counted(alias, root, monkeypatch):
    def fail_halfway(original, job_ids, call):
        if call > 1:
            return original(job_ids)
        error = StoreUnavailable("outage")
        error.done = len(original(job_ids[:1]))
        raise error

    add_failed(alias, "one", 3)
    intercept(monkeypatch, "discard", fail_halfway)

    assert run(root, "discard") == [("success", 3)]


def test_corrupt_and_missing_jobs_are_reported_separately(alias, root):
    add_failed(alias, "one", payload='{"args": [')
    rows = add_failed(alias, "one", 5)
    response = start(root, "copy")
    FailedJob.objects.filter(id__in=ids(rows[3:])).delete()

    assert messages(finish(root, response)) == [("success", 3), ("warning", 1), ("warning", 2)]
    assert {job.parent_id for job in Job.objects.all()} == ids(rows[:3])


def test_locked_jobs_are_retried_and_then_reported(alias, root, monkeypatch):
    rows = add_failed(alias, "one", 3)

    def skip_locked(original, job_ids, call):
        locked = ids(rows[:2] if call == 1 else rows[:1])
        return original([one for one in job_ids if one not in locked])

    intercept(monkeypatch, "requeue", skip_locked)

    assert run(root, "requeue") == [("success", 2), ("warning", 1)]
    assert failed_ids() == {rows[0].id}


def continue_and_die(part, url, action, after):
    """Continue an action in a child process that is killed before or after its second batch."""

    def die(original, job_ids, call):
        done = original(job_ids) if call == 1 or after else None
        if call == 2:
            os.kill(os.getpid(), signal.SIGKILL)
        return done

    patch = pytest.MonkeyPatch()
    patch.setattr(LIMITS["bulk_chunk"], 2)
    patch.setattr(LIMITS["bulk_seconds"], 1000)
    intercept(patch, action, die)
    with override_settings(ROOT_URLCONF="tests.admin.urls", ALLOWED_HOSTS=["testserver"]):
        log_in(User.objects.get()).post(url)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("store", "action", "after", "expected"),
    [
        ("sqlite", "requeue", False, [("success", 7)]),
        ("postgres", "copy", True, [("success", 7)]),
        ("mariadb", "discard", True, [("success", 5), ("warning", 2)]),
        ("redis", "requeue", True, [("success", 5), ("warning", 2)]),
    ],
    indirect=["store"],
)
def test_killed_process_loses_no_jobs(
    queue, make_process_group, root, limits, action, after, expected
):
    job_ids, crew = fail_jobs(queue, 7), make_process_group(queue)
    response = start(root, action)
    options = {"url": response.url, "action": action, "after": after}
    process = crew.start(f"{__name__}:continue_and_die", **options)
    process.join(WAIT_TIMEOUT)
    crew.check()
    assert process.exitcode == -signal.SIGKILL
    limits(bulk_lock_timeout=0.02)

    assert messages(finish(root, response)) == expected
    assert_done_once(queue, action, job_ids)


def new_tab(user, url, data=None):
    """Return a function that posts from a new client, finishes the action and returns messages."""
    client = log_in(user)
    return lambda: messages(finish(client, client.post(url, data)))


@contextmanager
def next_batch_blocked(monkeypatch, action, *, after):
    """Block the next batch before or after its work. Yield the ``Halt`` at that point."""
    halt = Halt()
    block = halt.behind if after else halt.before
    intercept(monkeypatch, action, block(lambda original, job_ids, call: original(job_ids)))
    try:
        yield halt
    finally:
        halt.go_on()


@pytest.mark.parametrize(
    ("action", "after"), [("requeue", True), pytest.param("copy", False, marks=pytest.mark.slow)]
)
def test_second_tab_waits_for_the_first(queue, root, monkeypatch, action, after):
    job_ids = fail_jobs(queue, 3)
    url = start(root, action).url

    with next_batch_blocked(monkeypatch, action, after=after) as halt:
        first = Background(new_tab(root.user, url))
        halt.reached()
        clock = Mock(wraps=time)
        monkeypatch.setattr("vtrr_django.admin.bulk.chunks.time", clock)
        second = Background(new_tab(root.user, url))
        until(lambda: clock.sleep.call_count > 5 or not second.runs, "the second tab to wait")
        assert second.runs

    assert first.result() == second.result() == [("success", 3)]
    assert_done_once(queue, action, job_ids)


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
@pytest.mark.parametrize(
    ("action", "after", "meanwhile"),
    [
        ("requeue", True, [("success", 2), ("warning", 1)]),
        ("copy", True, [("success", 3)]),
        ("discard", False, [("success", 3)]),
    ],
)
def test_stalled_request_is_taken_over_and_still_counted(
    queue, root, monkeypatch, limits, action, after, meanwhile
):
    job_ids = fail_jobs(queue, 3)
    response = start(root, action)
    limits(bulk_lock_timeout=0.01)

    with next_batch_blocked(monkeypatch, action, after=after) as halt:
        stalled = Background(new_tab(root.user, response.url))
        halt.reached()
        assert messages(finish(root, response)) == meanwhile

    assert stalled.result() == [("success", 3)]
    assert messages(root.post(response.url)) == [("info", 3)]
    assert set(numbers(*logged(object_id=queue.name))) == {3}
    assert_done_once(queue, action, job_ids)


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
@pytest.mark.parametrize("action", [pytest.param("requeue", marks=pytest.mark.slow), "copy"])
def test_simultaneous_confirmations_start_one_action(queue, root, action):
    job_ids, data = fail_jobs(queue, 8), confirmation(root, action)

    for result in together(*[new_tab(root.user, RUN, data) for _ in range(4)]):
        assert result in ([("success", 8)], [("info", 8)])

    assert len(logged(content_type__model="failedjob")) == 1
    assert_done_once(queue, action, job_ids)


def test_an_action_that_could_not_start_is_not_logged(alias, root, monkeypatch):
    add_failed(alias, "one")
    form = confirmation(root, "requeue")
    monkeypatch.setattr(QuerySet, "bulk_create", Mock(side_effect=StoreUnavailable("full")))

    assert root.post(RUN, form).status_code == 503
    assert logged() == []
