"""A loop stands directly in a ``for`` statement, and a later run knows how that was left."""

import asyncio
import os
import textwrap
import time
from contextlib import contextmanager, nullcontext, suppress

import pytest

from tests.steps.helpers import fails, load, run

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]

LOOP = "for seat in job.iterate('seats', range(4)):"


def source_of(text, *, is_async=False):
    """Return a task that calls ``search()``, pays and ships. A ``|`` is a line break."""
    body = textwrap.indent(text.replace("LOOP", LOOP).replace("|", "\n"), " ")
    source = (
        f"def search(job):\n{body}\n"
        "def task(job):\n"
        " with suppress(KeyError):\n  search(job)\n"
        " job.step('pay', done.append, 'paid')\n"
        " job.step('ship', ship)\n"
    )
    if is_async:
        changes = {"def ": "async def ", "for seat": "async for seat", "job.it": "job.ait"}
        changes |= {"with block": "async with block", "  search(": "  await search("}
        for old, new in (changes | {"job.step": "await job.astep"}).items():
            source = source.replace(old, new)
    return source


@contextmanager
def failing_commit(seat):
    yield
    if seat == 1:
        raise KeyError


def run_search(queue, folder, text, *, is_async=False, failures=1):
    """Return the job, the seats that ``take()`` got, and the number of runs."""
    done, runs = [], []

    def take(seat):
        done.append(seat)
        return seat > 0 and done.count(seat) == 1

    names = {"done": done, "take": take, "ship": fails(failures), "block": nullcontext}
    names |= {"failing_commit": failing_commit, "runs": runs, "suppress": suppress}
    task = load(folder, source_of(f"runs.append(1)|{text}", is_async=is_async), **names)
    return run(queue, task, interrupt=False), done, len(runs)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    "text",
    [
        "LOOP| if take(seat):|  break",
        "LOOP| if take(seat): break",
        "seats = job.iterate('seats', range(4))|for seat in seats:| if take(seat):|  break",
        "LOOP| with block():|  if take(seat):|   break",
        "LOOP| with (|  block(),|  block(),| ):|  with block():|   if take(seat):|    break",
        "with block():| LOOP|  with block():|   if take(seat):|    break|   int()",
        "LOOP| try:|  if take(seat):|   break| finally:|  int()",
        "LOOP| try:|  1 / (not take(seat))| except ZeroDivisionError as error:|  break",
        "LOOP| with block():|  try:|   1 / (not take(seat))|  except Exception as error:|   break",
        "LOOP| for _ in 'a':|  pass| else:|  if take(seat):|   break",
        "LOOP| if seat > 5:|  return| with block():|  if take(seat):|   break",
        "LOOP| match take(seat):|  case True:|   break",
    ],
)
def test_a_loop_that_was_left_with_break_stays_finished(
    queue, tmp_path, busy, caplog, text, is_async
):
    job, done, runs = run_search(queue, tmp_path, text, is_async=is_async)
    assert (job.reason, done, runs) == ("", [0, 1, "paid"], 5)
    assert "keeps its slot" not in caplog.text


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("failures", [0, 1])
@pytest.mark.parametrize(
    "text",
    [
        "LOOP| if take(seat):|  return seat",
        "LOOP| with block():|  if seat > 5:|   break|  if take(seat):|   return",
        "LOOP| if take(seat):|  raise KeyError",
        "LOOP| if take(seat) and {}[0]: break",
        "LOOP| with failing_commit(seat):|  if take(seat) and seat > 5:|   break",
        "LOOP| try:|  if take(seat) and {}[0]:|   break| finally:|  int()",
    ],
)
def test_no_other_way_out_counts_as_break(queue, tmp_path, busy, caplog, text, failures, is_async):
    job, done, _ = run_search(queue, tmp_path, text, is_async=is_async, failures=failures)
    problem = "Loop 'seats' was left without break"
    assert (done, problem in job.reason, problem in caplog.text) == ([0, 1, "paid"], failures, True)
    assert job.status == ("failed" if failures else "completed")


def test_a_loop_in_a_step_can_return_a_value(queue):
    seen, fail = [], fails()

    def search(job):
        for seat in job.iterate("seats", range(3)):
            seen.append(seat)
            if seat:
                return seat
        return None

    def task(self):
        return self.step("pay", lambda seat: fail() or seat, self.step("search", search, self))

    assert (run(queue, task).result, seen) == (1, [0, 1])


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("for _, seat in enumerate(job.iterate('s', 'ab')):| take(seat)", "directly"),
        ("seats = enumerate(job.iterate('s', 'ab'))|for seat in seats:| take(seat)", "directly"),
        ("for seat in zip(job.iterate('s', 'ab'), job.iterate('t', 'a')):| take(1)", "directly"),
        ("for seat in job.iterate('t', enumerate(job.iterate('s', 'a'))):| take(1)", "directly"),
        ("for seat in (one for one in job.iterate('s', 'ab')):| take(seat)", "directly"),
        ("def seats():| for one in job.iterate('s', 'a'):|  yield one|take(*seats())", "directly"),
        ("[take(seat) for seat in job.iterate('s', 'ab')]", "directly"),
        ("take(list(job.iterate('s', 'ab')))", "directly"),
        ("take(next(job.iterate('s', 'ab')))", "directly"),
        ("LOOP| if take(seat):|  break|else:| int()", "else block"),
    ],
)
def test_other_uses_are_refused_before_the_first_item(queue, tmp_path, text, problem):
    job, done, _ = run_search(queue, tmp_path, text)
    assert (problem in job.reason, job.delivery_count, done) == (True, 0, []), job.reason


def test_a_second_statement_cannot_read_on(queue, tmp_path):
    text = (
        "seats = job.iterate('s', range(4))|for seat in seats:| break|for seat in seats:| take(1)"
    )
    job, done, _ = run_search(queue, tmp_path, text)
    assert ("directly to one for statement" in job.reason, done) == (True, [])


@pytest.mark.parametrize("change", ["deleted", "replaced", "touched"])
def test_a_deployment_that_changes_the_file_of_a_running_task_refuses_nothing(
    queue, tmp_path, change
):
    seen = []
    task = load(tmp_path, f"def task(job):\n {LOOP}\n  seen.append(seat)\n", seen=seen)
    [path] = tmp_path.glob("task*.py")
    if change == "replaced":
        path.write_text("def task(job):\n seen.extend(job.iterate('seats', range(4)))\n")
    os.utime(path, (time.time() + 1,) * 2)
    if change == "deleted":
        path.unlink()
    assert (run(queue, task).reason, seen) == ("", [0, 1, 2, 3])


@pytest.mark.parametrize(
    ("block", "yields"),
    [
        ("finally:| done.append('cleanup')", False),
        ("except:| done.append('cleanup')| raise", False),
        ("except (OSError, BaseException):| done.append('cleanup')| raise", False),
        ("except Exception:| done.append('cleanup')| raise", True),
        ("finally:| file.close()", True),
    ],
)
@pytest.mark.parametrize("place", ["around the loop", "in a caller"])
def test_a_job_only_yields_if_that_runs_no_cleanup(
    queue, tmp_path, busy, caplog, block, yields, place
):
    work = "LOOP|  take(seat)" if place == "around the loop" else "work()"
    text = "import io|file = io.BytesIO()|def work():| LOOP|  take(seat)|"
    job, done, runs = run_search(queue, tmp_path, f"{text}try:| {work}|{block}", failures=0)
    assert (job.reason, done[:4], runs > 4) == ("", [0, 1, 2, 3], yields)
    assert caplog.text.count("finally or bare except block of the try statement at") == (not yields)


def test_a_step_in_another_coroutine_does_not_run_the_tasks_cleanup(queue):
    done = []

    async def task(self):
        try:
            for name in "ab":
                await asyncio.gather(self.astep(name, done.append, name))
        finally:
            done.append("cleanup")

    assert (run(queue, task).reason, done) == ("", ["a", "b", "cleanup"])
