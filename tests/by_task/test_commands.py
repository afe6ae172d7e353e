"""``--task`` for ``vtrr_pause``, ``vtrr_resume`` and ``vtrr_purge``."""

import shlex
from unittest import mock

import pytest
from django.core.management import CommandError

from tests.by_task.conftest import Shop
from tests.management.manage import call, run

pytestmark = pytest.mark.stores("sqlite")

NAME = "billing.tasks.send_invoice"


def test_pausing_and_resuming_say_what_has_changed(shop):
    scope = f"task {NAME} in queue {shop.queue.name}"
    assert call("vtrr_pause", "--task=send_invoice").startswith(f"Paused {scope}.")
    assert "already paused" in call("vtrr_pause", "--task=invoice")
    assert f"are still paused: {NAME}." in call("vtrr_resume")
    shop.queue.pause()
    assert call("vtrr_resume", "--task", NAME).startswith(f"Resumed {scope}. The queue is still")
    assert "is not paused" in call("vtrr_resume", "--task", NAME)
    assert (shop.queue.paused_tasks(), shop.queue.depth().paused) == ([], True)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["vtrr_pause", "--task=thumbnail", "--task=send_invoce"], f"Did you mean '{NAME}'"),
        (["vtrr_purge", "--task=send_invoce", "--no-input"], f"--task: .* Did you mean '{NAME}'"),
        (["vtrr_pause", "--task="], "--task"),
        (["vtrr_purge", "--task=", "--no-input"], "--task"),
        (["vtrr_pause", "--task=invoice", "--tenant=a"], "paused for all tenants"),
        (["vtrr_resume", "--task=invoice", "--tenant=a"], "paused for all tenants"),
        (["vtrr_purge", "--task=invoice", "--task=thumbnail"], "Must be one task"),
        (["vtrr_purge", "--task=invoice", "--orphaned"], "omit --task"),
    ],
)
def test_a_mistake_changes_nothing(shop, arguments, message):
    shop.invoices([1])
    shop.thumbnails([2])
    with pytest.raises(CommandError, match=message):
        call(*arguments)
    assert (shop.queue.paused_tasks(), shop.run()) == ([], [1, 2])


def test_all_queues_means_those_that_have_the_task(make_queues):
    first, without, last = make_queues({}, {}, {})
    Shop(first), Shop(last)
    call("vtrr_pause", "--all-queues", "--task=send_invoice")
    assert [one.paused_tasks() for one in (first, without, last)] == [[NAME], [], [NAME]]


def test_a_paused_job_shows_the_command_that_resumes_it(shop):
    [job_id] = shop.invoices([1])
    shop.pause()
    command = call("vtrr_job", job_id).partition("To resume: manage.py")[2].splitlines()[0]
    call(*shlex.split(command))
    assert shop.run() == [1]


def test_a_purge_counts_the_jobs_that_are_still_running(shop):
    shop.invoices([1, 2, 3])
    shop.thumbnails([4], key="b")
    assert len(shop.queue.lease(3)) == 3
    output = call("vtrr_purge", "--task=send_invoice", "--no-input")
    assert output.splitlines()[1:] == ["Still running, and may be retried: 2 jobs."]


def test_a_purge_asks_first(shop):
    shop.invoices([1, 2])
    shop.invoices([3], key="b", delay=60)
    shop.thumbnails([4])
    with mock.patch("builtins.input", return_value="no"), pytest.raises(CommandError):
        call("vtrr_purge", "--task=send_invoice")
    with mock.patch("builtins.input", return_value="yes"):
        output = call("vtrr_purge", "--task=send_invoice", "--tenant=a")
    assert f"will permanently delete 2 jobs of task {NAME} from tenant 'a'" in output
    assert (f"Deleted 2 jobs of task {NAME}" in output, shop.counts()) == (True, (1, 1, 0))
    assert "has no waiting jobs" in call("vtrr_purge", "--task=send_invoice", "--tenant=a")


@pytest.mark.extended
def test_the_commands_work_from_a_shell(shop, settings, tmp_path):
    """Those processes don't declare the task."""

    def manage(*arguments):
        ended = run(tmp_path, *arguments, vtrr=settings.VTRR)
        assert ended.status == 0, ended.err
        return ended.out

    shop.invoices([1, 2])
    manage("vtrr_pause", "--task", "send_invoice")
    assert (shop.run(), f"Paused tasks: {NAME}." in manage("vtrr_health")) == ([], True)
    engine = shop.queue.engine
    with mock.patch.object(engine, "restore", side_effect=EOFError), pytest.raises(EOFError):
        shop.resume()
    manage("vtrr_reclaim")
    assert shop.counts() == (2, 0, 0)
    assert "Deleted 2 jobs" in manage("vtrr_purge", "--task", "send_invoice", "--no-input")
