"""Jobs that use Playwright's sync API, which leaves an event loop registered in their thread."""

import shutil

import pytest

from tests.management.manage import run_burst
from tests.management.project import enqueue, install
from vtrr_django.models import CompletedJob, Partition

pytestmark = [
    pytest.mark.extended,
    pytest.mark.documents,
    pytest.mark.usefixtures("transactional_db"),
]

TASKS = """
    import functools, os, pathlib
    from django.db import transaction
    from playwright.sync_api import sync_playwright
    from vtrr_django import SoftTimeLimitExceeded
    from vtrr_django.models import Job, Partition

    queue, folder = get_queue(), pathlib.Path(os.environ["FOLDER"])

    def log(*values):
        with (folder / "log").open("a") as file:
            print(*values, file=file)

    def new_page(playwright):
        return playwright.chromium.launch(executable_path=os.environ["CHROMIUM"]).new_page()

    @functools.cache
    def kept_page():
        return new_page(sync_playwright().start())

    @queue.task
    def render(self):
        log("render", Job.objects.exists(), kept_page().pdf()[:4].decode())

    @queue.task(atomic=True)
    def listen(self):
        page = kept_page().context.browser.new_page()
        with page.expect_console_message() as message:
            page.evaluate("console.log('heard')")
        log(message.value.text)

    @queue.task
    def query(self):
        log("query", Job.objects.exists())

    @queue.task
    async def query_async(self):
        log("async", await Job.objects.aexists())

    @queue.task
    def render_in_transaction(self):
        with transaction.atomic():
            kept_page().pdf()
            log("transaction", transaction.get_connection().in_atomic_block)

    @queue.task(max_retries=1)
    def steps(self):
        def add(page, number):
            with page.expect_console_message() as message:
                page.evaluate(f"console.log({number} + 1)")
            log("add", message.value.text)

        with sync_playwright() as playwright:
            page, rows = new_page(playwright), Partition.objects.filter(queue="rows")
            for number, queryset in enumerate([rows, rows.order_by("-share")]):
                for row in self.iterate(f"rows {number}", queryset):
                    self.step("row", lambda: row)
                    self.step("add", add, page, row.share)
                    if row.share == 20 and not self.request.retries:
                        self.retry(countdown=0)

    @queue.task(soft_time_limit=1)
    def hang(self):
        try:
            kept_page().evaluate("new Promise(() => {})")
        except SoftTimeLimitExceeded:
            log("limit")
"""


@pytest.fixture
def run_jobs(tmp_path):
    chromium = shutil.which("chromium") or pytest.skip("Chromium is not installed.")

    def run(*names, options=(), **env):
        for name in names:
            enqueue(name)
        env |= install(tmp_path, tasks=TASKS) | {"CHROMIUM": chromium}
        ended = run_burst(tmp_path, *options, env=env)
        assert (ended.status, CompletedJob.objects.count()) == (0, len(names)), ended.err
        assert "Error" not in ended.err, ended.err
        return (tmp_path / "log").read_text().splitlines()

    return run


@pytest.mark.parametrize("options", [(), ("--single-process",)])
def test_a_kept_browser_does_not_affect_other_jobs(run_jobs, options):
    lines = run_jobs("render", "query", "listen", "query_async", "render", options=options)
    assert sorted(lines) == ["async True", "heard", "query True", *["render True %PDF"] * 2]


def test_a_project_that_allows_unsafe_queries_keeps_its_transactions(run_jobs):
    lines = run_jobs("render", "render_in_transaction", DJANGO_ALLOW_ASYNC_UNSAFE="1")
    assert lines == ["render True %PDF", "transaction True"]


def test_steps_and_loops_work_beside_a_browser(run_jobs):
    for share in (10, 20, 30):
        Partition.objects.create(queue="rows", partition_key=str(share), share=share)
    assert run_jobs("steps") == [f"add {number}" for number in (11, 21, 31, 31, 21, 11)]


def test_a_kept_browser_survives_a_soft_limit(run_jobs):
    assert run_jobs("render", "hang", "query", "render")[1:] == [
        "limit",
        "query True",
        "render True %PDF",
    ]
