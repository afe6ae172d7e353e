"""A function's pages: which repeated replies end a loop, and what a retry gets."""

import itertools

import pytest

from tests.steps.helpers import fails, run
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")


def files(ids, version=0):
    return [{"id": one, "url": f"https://files.test/{version}"} for one in ids]


@pytest.mark.parametrize(
    ("earlier", "last", "count", "problem"),
    [
        ({"rows": files("a"), "links": [1]}, {"rows": files("b"), "error": None}, 3, ""),
        ({"data": {"rows": [{"n": 1}]}}, {"data": {"rows": [{"n": 2}]}}, 3, ""),
        ({"errors": files("a")}, {"errors": files("b")}, 3, ""),
        ("text", "text", 3, ""),
        ("text", "busy", 3, "could be the last page or a request to try again"),
        ({"columns": files("a"), "rows": [1]}, {"columns": files("a"), "rows": []}, 3, "could be"),
        ({"code": 200}, {"code": 429}, 3, "could be the last page"),
        ([{"n": 1}], [{"wait": 1}], 3, "could be the last page"),
        ([{"n": 1}], [{"error": "busy"}], 102, "keeps returning the cursor"),
    ],
)
def test_a_reply_that_repeats_for_ever_only_completes_the_job_if_it_is_data(
    queue, earlier, last, count, problem
):
    seen = []

    def task(self):
        for page in self.iterate(
            "pages", lambda n: (last, 2) if n == 2 else (earlier, (n or 0) + 1)
        ):
            seen.append(page)

    reason = run(queue, task, interrupt=False).reason
    assert (problem in reason, bool(reason), len(seen)) == (True, bool(problem), count)


def test_a_rate_limit_between_repetitions_of_the_last_page_repeats_no_work(queue):
    replies, seen = iter([[1], [2], {"error": "busy"}, [2]]), []

    def task(self):
        for page in self.iterate("pages", lambda cursor: (next(replies), "last")):
            seen.append(page)

    assert (run(queue, task).reason, seen) == ("", [[1], [2], {"error": "busy"}])


def sent_pages(queue, fetch, failures=1, at=0, **options):
    """Return the pages of a job that fails between the two steps of page number ``at``."""
    sent, fail = [], fails(failures)

    async def fetch_async(cursor):
        return fetch(cursor)

    async def task(self):
        async for page in self.aiterate("pages", fetch_async, **options):
            await self.astep("log", int)
            if len(sent) == at:
                fail()
            await self.astep("send", sent.append, page)

    assert run(queue, task).status == "completed"
    return sent


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        (files("ba", 1), files("ab", 1)),
        (files("bc", 1), files("a") + files("b", 1)),
        (files("cd", 1), files("ab")),
        ({"error": "busy"}, files("ab")),
        (LookupError("The cursor has expired."), files("ab")),
    ],
)
def test_a_retry_keeps_the_records_of_its_page(queue, later, expected):
    replies = itertools.chain([files("ab")], itertools.repeat(later))

    def fetch(cursor):
        if isinstance(page := next(replies), Exception):
            raise page
        return page, None

    assert sent_pages(queue, fetch) == [expected]


@pytest.mark.parametrize("at", [0, 1, 2, 4])
@pytest.mark.parametrize("is_scroll", [False, True])
def test_a_source_that_returns_each_record_once_loses_none(queue, is_scroll, at):
    left = list("abcde")

    def fetch(cursor):
        page, left[:] = files(left[:1]), left[1:]
        return page, ("scroll" if is_scroll else (cursor or 0) + 1) if left else None

    assert sent_pages(queue, fetch, failures=2, at=at) == [files(one) for one in "abcde"]


@pytest.mark.parametrize("wrap", [lambda rows: (rows, 1), lambda rows: {"a": rows[0]}])
def test_records_in_a_tuple_or_by_their_ids_get_new_urls(queue, wrap):
    calls = itertools.count()
    sent = sent_pages(queue, lambda cursor: (wrap(files("a", next(calls))), None))
    assert sent == [wrap(files("a", 1))]


@pytest.mark.parametrize(("key", "version"), [("id", "1"), ("file_id", "0")])
def test_an_inner_loop_only_gets_new_records_that_it_can_recognize(queue, caplog, key, version):
    calls, seen, fail = itertools.count(), [], fails()

    def fetch(cursor):
        return [{key: one["id"], "url": one["url"]} for one in files("ab", next(calls))], None

    def task(self):
        for page in self.iterate("pages", fetch):
            self.step("log", int)
            for file in self.iterate("files", page):
                seen.append((seen and fail()) or file["url"][-1])

    assert (run(queue, task).reason, seen) == ("", ["0", version])
    assert ('no unique "id"' in caplog.text) == (key != "id")


@pytest.mark.parametrize("is_ok", [False, True])
def test_an_error_in_place_of_the_first_page_is_logged(queue, caplog, is_ok):
    sent_pages(queue, lambda cursor: ({"ok": is_ok}, cursor), failures=0)
    assert ("a first page that reports an error" in caplog.text) != is_ok


def test_a_chunk_of_single_records_gets_new_urls(queue):
    calls = itertools.count()

    def fetch(cursor):
        return files(cursor or "a", next(calls) // 2)[0], None if cursor else "b"

    assert sent_pages(queue, fetch, chunk=2) == [files("ab", 1)]


@pytest.mark.parametrize(("failures", "call"), [(1, 0), (2, 1)])
def test_a_page_without_urls_is_only_fetched_again_once_a_retry_has_failed(queue, failures, call):
    calls = itertools.count()
    sent = sent_pages(queue, lambda cursor: ([{"id": 1, "call": next(calls)}], None), failures)
    assert sent == [[{"id": 1, "call": call}]]


def test_steps_that_are_named_after_signed_urls_are_not_repeated(queue):
    calls, paid, fail = itertools.count(), [], fails()

    def task(self):
        for [file] in self.iterate("pages", lambda cursor: (files("a", f"?{next(calls)}"), None)):
            self.step(file["url"], paid.append, file["id"])
            fail()

    assert (run(queue, task).reason, paid) == ("", ["a"])


@pytest.mark.parametrize("marks_first", [False, True])
def test_new_values_may_skip_finished_steps_but_not_the_failed_one(queue, marks_first):
    marked, sent, fail = [], [], fails()

    def fetch(cursor):
        return [one | {"is_new": one["id"] not in marked} for one in files("ab")], None

    def send(name):
        sent.append((name == "b" and fail()) or name)

    steps = [("send", send), ("mark", marked.append)]

    def task(self):
        for page in self.iterate("pages", fetch):
            for name in [one["id"] for one in page if one["is_new"]]:
                for step, function in reversed(steps) if marks_first else steps:
                    self.step(f"{step} {name}", function, name)

    job = run(queue, task)
    assert ("skipped step 'send b'" in job.reason) == marks_first
    queue.requeue()
    run_jobs(queue)
    assert (queue.find(job.id).status, sent, marked) == ("completed", ["a", "b"], ["a", "b"])
