"""``vtrr_requeue`` with ``--task``, ``--error`` and ``--dry-run``."""

import shlex

import pytest

from tests.contract.jobs import put
from tests.management.manage import call, run
from tests.management.output import error_of, line_with, numbers

FAILURES = {
    "a": ("acme", "hooks.deliver", OSError("503 Server Error")),
    "b": ("acme", "hooks.deliver", OSError("400 Bad Request: /orders/15030\x1b")),
    "c": ("globex", "hooks.deliver", TimeoutError("Got a 503.")),
    "d": ("acme", "hooks.redeliver", OSError("503 Server Error")),
}

SELECTIONS = {
    "--error 503": "acd",
    "--error 'bad request'": "b",
    "--error builtins.TimeoutError": "c",
    "--error missing": "",
    "--task deliver": "abc",
    "--task hooks.deliver --error 503 --tenant acme": "a",
    "--error 503 --limit 2": "ac",
    "--all": "abcd",
    "b d": "bd",
}


def fail(queue, ids):
    for job_id in ids:
        key, task_name, error = FAILURES[job_id]
        put(queue.engine, key, id=job_id, given_id=True, task_name=task_name)
        assert queue.fail(*queue.lease(), error)


@pytest.mark.stores("sqlite", "redis", "postgres", "mariadb")
def test_the_dry_run_counts_what_is_then_requeued(make_queue, small_chunks):
    queue = make_queue()
    for text, expected in SELECTIONS.items():
        fail(queue, FAILURES)
        arguments = ["vtrr_requeue", f"--queue={queue.name}", *shlex.split(text)]
        heading = call(*arguments, "--dry-run").splitlines()[0]
        assert (sum(numbers(heading)), queue.depth().ready) == (len(expected), 0), text
        call(*arguments)
        assert queue.cancel(list(FAILURES)) == list(expected), text
        queue.discard(list(FAILURES))


@pytest.mark.extended
def test_the_dry_run_lists_groups_in_a_shell(shop, tmp_path, settings):
    fail(shop.mails, "abc")
    arguments = "--queue=mails", "--task=deliver", "--dry-run"
    ended = run(tmp_path, "vtrr_requeue", *arguments, vtrr=settings.VTRR)
    assert (ended.status, numbers(line_with(ended.out, "builtins.OSError"))) == (0, [2])
    assert line_with(ended.out, "Bad Request").endswith(r"\x1b")


@pytest.mark.parametrize("arguments", [["--error=", "--all"], ["--task= "], ["--error=x", "a"]])
def test_an_empty_or_conflicting_filter_is_refused(only_mails, arguments):
    fail(only_mails.mails, "a")
    assert arguments[0].partition("=")[0] in error_of("vtrr_requeue", *arguments)
    assert only_mails.mails.find("a").status == "failed"
