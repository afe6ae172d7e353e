"""A function's pages: which repeated replies end a loop, and what a retry gets."""

import itertools

import pytest

from tests.steps.helpers import fails, run
from vtrr_django import Snooze

pytestmark = pytest.mark.stores("sqlite")


def files(ids, version=0):
    return [{"id": one, "url": f"https://files.test/?s={version}"} for one in ids]


@pytest.mark.parametrize(
    ("earlier", "last", "count", "problem"),
    [
        ({"rows": files("a"), "links": [1]}, {"rows": files("b"), "error": None}, 3, ""),
        ({"data": {"rows": [{"n": 1}]}}, {"data": {"rows": [{"n": 2}]}}, 3, ""),
        ({"errors": files("a")}, {"errors": files("b")}, 3, ""),
        ([{"n": 1}], [{"n": 2, "note": "Only some records have this."}], 3, ""),
        ("a\nb", "c\nd", 3, "one text and cursor twice"),
        ("text", "busy", 102, "keeps returning the cursor"),
        ({"columns": files("a"), "rows": [1]}, {"columns": files("a"), "rows": []}, 102, "keeps"),
        ({"rows": [1]}, {"messages": ["Slow down."]}, 102, "keeps returning the cursor"),
        ({"code": 200}, {"code": 429}, 102, "keeps returning the cursor"),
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


@pytest.mark.parametrize("interrupt", [False, True])
@pytest.mark.parametrize("status", ["running", {"status": "running"}, ("running", 40)])
def test_a_function_that_polls_is_called_until_it_is_done(queue, status, interrupt):
    replies, seen = iter([(status, "export-7")] * 3 + [("done", None)]), []

    def task(self):
        for reply in self.iterate("export", lambda cursor: next(replies)):
            seen.append(reply)

    assert (run(queue, task, interrupt=interrupt).reason, seen) == ("", [*[status] * 3, "done"])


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


@pytest.mark.parametrize(
    ("name", "text", "failures", "is_renewed"),
    [
        ("href", "/files/a?signature={}", 1, True),
        ("accessToken", "{}", 1, True),
        ("Authorization", "Bearer {}", 1, True),
        ("url", "https://files.test/{}/a", 1, False),
        ("url", "https://files.test/{}/a", 2, True),
        ("idempotency_token", "{}", 2, False),
        ("signature_status", "{}", 2, False),
        ("expires_at", "{}", 2, False),
    ],
)
def test_a_retry_only_renews_credentials(queue, name, text, failures, is_renewed):
    calls = itertools.count()

    def page(values, credentials):
        record = {"id": "a", "amount": values, "parts": [{name: text.format(credentials)}]}
        return {"id": f"request {values}", "rows": [record]}

    sent = sent_pages(queue, lambda cursor: (page(call := next(calls), call), None), failures)
    assert (sent, next(calls)) == ([page(0, int(is_renewed))], 1 + is_renewed)


@pytest.mark.parametrize("is_renewed", [False, True])
def test_the_other_parts_of_a_credential_are_renewed_with_it(queue, is_renewed):
    calls = itertools.count()

    def page(call, signature):
        fields = {"policy": call, "x-amz-date": call, "x-amz-signature": f"s{signature}"}
        return [{"id": 1, "fields": fields, "url": f"/a?s={signature}", "expires_at": call}]

    sent = sent_pages(queue, lambda cursor: (page(call := next(calls), call * is_renewed), None))
    assert sent == [page(int(is_renewed), int(is_renewed))]


def test_a_second_retry_logs_that_its_values_are_saved_ones(queue, caplog):
    sent_pages(queue, lambda cursor: ([{"id": 1}], None), failures=2)
    assert caplog.text.count("retries with the values that loop 'pages' had") == 1


@pytest.mark.parametrize(
    ("argument", "calls"),
    [(lambda page: page[0], [0, 1]), (lambda page: page[0]["id"], [0, 0]), (list, [0, 0])],
)
def test_a_second_retry_updates_the_records_that_no_step_has_got(queue, argument, calls):
    numbers, seen, fail = itertools.count(), [], fails(2)

    def fetch(cursor):
        number = next(numbers)
        return [{"id": one, "call": number} for one in "ab"], None

    def task(self):
        for page in self.iterate("pages", fetch):
            self.step("first", bool, argument(page))
            self.step("second", fail)
            seen.extend(record["call"] for record in page)

    assert (run(queue, task, interrupt=False).reason, seen) == ("", calls)


def test_an_inner_loop_can_snooze_until_its_record_has_changed(queue):
    calls, seen, wait = itertools.count(), [], fails(error=Snooze(0))

    def task(self):
        for page in self.iterate("pages", lambda cursor: ([{"id": 1, "call": next(calls)}], None)):
            for record in self.iterate("records", page):
                self.step("start", int)
                self.step("wait", wait)
                seen.append(record["call"])

    assert (run(queue, task, interrupt=False).reason, seen) == ("", [1])


@pytest.mark.parametrize("polls", [1, 2])
def test_the_records_that_follow_an_empty_poll_are_not_skipped(queue, polls):
    replies, seen = [([], "export")] * polls, []

    def fetch(cursor):
        return replies.pop() if replies else (["a"], None)

    def task(self):
        for page in self.iterate("pages", fetch):
            for row in self.iterate("rows", page):
                seen.append(row)

    assert (run(queue, task).reason, seen) == ("", ["a"])


def pay_whole_pages(job, page, pay, book):
    job.step("pay", pay, page)
    job.step("book", book, page)


def pay_each_record(job, page, pay, book):
    for invoice in job.iterate("invoices", page):
        job.step("pay", pay, [invoice])
        job.step("book", book, [invoice])


@pytest.mark.parametrize("interrupt", [False, True])
@pytest.mark.parametrize("query", ["", "?signature={}"])
@pytest.mark.parametrize("process", [pay_whole_pages, pay_each_record])
def test_a_record_keeps_the_values_that_a_finished_step_has_seen(queue, process, query, interrupt):
    due, booked, calls, fail = dict.fromkeys("abcd", 100), {}, itertools.count(), fails(2)

    def fetch(cursor):
        url = "https://api.test/invoice" + query.format(next(calls))
        page = [{"id": one, "due": due[one], "url": url} for one in cursor or "ab"]
        return page, None if cursor else "cd"

    def pay(invoices):
        due.update({one["id"]: 0 for one in invoices})

    def book(invoices):
        fail()
        booked.update({one["id"]: one["due"] for one in invoices})

    def task(self):
        for page in self.iterate("pages", fetch):
            process(self, page, pay, book)

    assert (run(queue, task, interrupt=interrupt).reason, booked) == ("", dict.fromkeys(due, 100))


def test_an_inner_loop_gets_new_credentials_and_the_new_values_of_later_records(queue):
    calls, seen, fail = itertools.count(), [], fails()

    def fetch(cursor):
        call = next(calls)
        return [one | {"size": call} for one in files("ab", call)], None

    def task(self):
        for page in self.iterate("pages", fetch):
            for file in self.iterate("files", page):
                self.step("log", int)
                fail()
                seen.append((file["size"], file["url"][-1]))

    assert (run(queue, task, interrupt=False).reason, seen) == ("", [(0, "1"), (1, "1")])


@pytest.mark.parametrize("query", ["", "?signature={}"])
def test_a_function_that_generates_its_ids_has_each_page_processed_once(queue, query):
    ids = itertools.count()

    def fetch(cursor):
        urls = [f"https://files.test/{name}{query.format(next(ids))}" for name in cursor or "ab"]
        return [{"id": next(ids), "url": url} for url in urls], None if cursor else "cd"

    assert len(sent_pages(queue, fetch)) == 2


def test_steps_that_are_named_after_signed_urls_are_not_repeated(queue):
    calls, paid, fail = itertools.count(), [], fails()

    def task(self):
        for [file] in self.iterate("pages", lambda cursor: (files("a", next(calls)), None)):
            self.step(file["url"], paid.append, file["id"])
            fail()

    assert (run(queue, task).reason, paid) == ("", ["a"])


@pytest.mark.parametrize("marks_first", [False, True])
def test_a_retry_takes_the_same_path_although_its_steps_have_changed_the_records(
    queue, marks_first
):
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

    assert (run(queue, task).reason, sent, marked) == ("", ["a", "b"], ["a", "b"])
