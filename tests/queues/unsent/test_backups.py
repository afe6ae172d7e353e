"""The database returns to an earlier state, or a second one appears, while Redis keeps its data."""

from contextlib import suppress

import pytest
from django.apps import apps
from django.db import transaction

from tests.queues.unsent.helpers import Killed, drain, flush, put, ready, records, recover
from vtrr_django.domain.job.receipts import FENCE_SECONDS


@pytest.fixture
def server(forgetful):
    return forgetful


def backup():
    """Copy the app's tables, and return a function that restores them."""
    models = apps.get_app_config("vtrr_django").get_models()
    tables = {model: list(model._base_manager.all()) for model in models if not model._meta.proxy}

    def restore():
        for model, rows in tables.items():
            model._base_manager.all().delete()
            model._base_manager.bulk_create(rows)

    return restore


def maintain(queue):
    queue.source.record_inventory()
    queue.reclaim()
    queue.reclaim()


def test_a_job_whose_end_was_lost_runs_again_at_once(queue, clock, caplog):
    put(queue, "A")
    maintain(queue)
    restore = backup()
    for _ in range(2):
        assert drain(queue) == ["A"]
        clock.advance(FENCE_SECONDS + 1)
        maintain(queue)
        restore()
        maintain(queue)
    assert ready(queue) == ["A"]
    assert caplog.text.count("is older than Redis. Sent 1 job again.") == 2


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_cancellation_can_be_the_first_to_notice_the_restore(queue, clock, has_ended):
    ids = put(queue, "A")
    maintain(queue)
    restore = backup()
    if has_ended:
        assert drain(queue) == ["A"]
    clock.advance(FENCE_SECONDS + 1)
    maintain(queue)
    restore()
    assert queue.cancel(ids) == ids
    maintain(queue)
    assert (ready(queue), records()) == ([], 0)


@pytest.mark.parametrize("options", [{}, {"id": "own"}])
def test_later_jobs_and_pauses_get_records_again(queue, server, clock, options):
    maintain(queue)
    restore = backup()
    put(queue, "A", **options)
    queue.pause("a")
    maintain(queue)
    restore()
    maintain(queue)
    flush(server)
    recover(queue, clock)
    assert (queue.lease(), ready(queue)) == ([], ["A"])


def test_a_running_job_continues(queue):
    put(queue, "AB")
    maintain(queue)
    restore = backup()
    [job] = queue.lease()
    maintain(queue)
    restore()
    maintain(queue)
    assert (queue.ack(job), drain(queue)) == (True, ["B"])


def test_a_commit_that_fails_repeats_no_job(queue, caplog):
    put(queue, "ABC")
    maintain(queue)
    assert queue.ack(*queue.lease())
    with suppress(Killed), transaction.atomic():
        queue.engine.save_settings()
        raise Killed
    maintain(queue)
    assert (drain(queue), caplog.text) == (["B", "C"], "")


def test_a_second_database_is_reported_and_not_taken_for_more_backups(queue, caplog):
    put(queue, "A")
    maintain(queue)
    waiting = backup()
    assert drain(queue) == ["A"]
    for _ in range(4):
        current = backup()
        waiting()
        maintain(queue)
        drain(queue)
        waiting = current
    assert caplog.text.count("is older than Redis") == 1
    assert (caplog.text.count("Two databases use queue unsent"), records()) == (1, 0)
