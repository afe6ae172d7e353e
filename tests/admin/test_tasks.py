"""Task statistics, groups of failed jobs, and the jobs of a worker."""

import pytest
from django.urls import reverse

from tests.admin.helpers import (
    add_failed,
    failed_ids,
    finish,
    get_page,
    history_url,
    ids,
    job_url,
    parse,
    post_forms,
    queue_url,
    submit,
)
from tests.admin.html import numbers
from tests.contract.jobs import put
from vtrr_django.domain.job.progress import STOPPED

pytestmark = pytest.mark.stores("sqlite")


def rows(page, section):
    cells = ".vtrr-n" if section == "#tasks" else "td"
    return [row.texts("th") + row.texts(cells) for row in page.select(f"{section} tbody tr")]


def test_tasks_are_listed_with_rates_and_run_times(queue, root):
    put(queue.engine, *"aaaa", task_name="flaky")
    done, failed, *retried = queue.lease(4)
    assert queue.ack(done, runtime=0.5)
    assert queue.fail(failed, "no", runtime=0.5)
    assert all(queue.retry(job, 3600, runtime=0.5) for job in retried)
    put(queue.engine, "a", task_name="slow")
    assert queue.ack(queue.lease(1)[0], runtime=25.0)
    queue.measure()

    url = get_page(root, queue_url(queue)).links["Tasks and errors"]
    page = get_page(root, url)

    assert rows(page, "#tasks") == [
        ["slow", "1", "0 % (0)", "0 % (0)", "25 s", "25 s", "25 s", "25 s"],
        ["flaky", "4", "50 % (1)", "50 % (2)", "0.5 s", "0.5 s", "0.6 s", "2.0 s"],
    ]
    assert rows(get_page(root, page.links["Retried attempts"]), "#tasks")[0][0] == "flaky"
    assert rows(get_page(root, f"{url}?o=unknown"), "#tasks")[0][0] == "slow"


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
@pytest.mark.parametrize("error", ["a.B&c=d", ""])
def test_a_group_of_failed_jobs_is_requeued_alone(queue, root, error):
    def fail(count=1, name=queue.name, **fields):
        fields = {"task_name": "scan", "error_class": error} | fields
        return add_failed(queue.config.database, name, count, **fields)

    group = fail(2) + fail(partition_key="globex")
    others = fail(task_name="scan_more") + fail(error_class="Other") + fail(name="other")
    page = get_page(root, queue_url(queue, "tasks"))
    assert [row[1] for row in rows(page, "#failures")] == ["3", "1", "1"]
    first = page.select("#failures tbody tr")[0]
    assert "acme and 1 more" in first.text
    assert len(get_page(root, first.links["3"]).select("#result_list tbody tr")) == 3

    form = first.one("form")
    finish(root, submit(root, parse(root.post(form["action"], form.fields))))

    assert ids(queue.jobs().jobs) == ids(group)
    assert failed_ids(queue.config.database) == ids(others)


@pytest.mark.parametrize(
    ("seconds", "each", "total"),
    [(0.0012, "1 ms", "36 ms"), (0.0002, "< 1 ms", "6 ms"), (18_000, "5 h 0 min", "6 d 6 h")],
)
def test_the_mean_median_and_total_agree(queue, root, seconds, each, total):
    put(queue.engine, *"a" * 30)
    assert all(queue.ack(job, runtime=seconds) for job in queue.lease(30))
    queue.measure()

    [[*_, mean, median, _, shown_total]] = rows(get_page(root, queue_url(queue, "tasks")), "#tasks")

    assert (mean, median, shown_total) == (each, each, total)


def test_stopped_jobs_are_listed_but_not_grouped(queue, root):
    add_failed("default", queue.name, 2, error_class=STOPPED)
    add_failed("default", queue.name)
    assert [row[1] for row in rows(get_page(root, queue_url(queue, "tasks")), "#failures")] == ["1"]
    url = reverse("admin:vtrr_django_failedjob_changelist")
    assert len(get_page(root, url).select("#result_list tbody tr")) == 3


def test_groups_follow_the_permissions(queue, staff, root):
    [job] = add_failed("default", queue.name, reason="private")
    url = queue_url(queue, "tasks")
    assert "private" in get_page(root, url).text
    page = get_page(staff("view_queuestate", "view_failedjob"), url)
    assert (history_url(job) in page.urls, "private" in page.text) == (True, False)
    assert post_forms(page) == []
    page = get_page(staff("view_queuestate", "see_payloads", "requeue_jobs"), url)
    assert ("Broken" in page.text, post_forms(page)) == (False, [])


def test_groups_are_limited(queue, root, limits):
    for error, count in (("Oldest", 9), ("Large", 2), ("Small", 1)):
        for job in add_failed("default", queue.name, count, error_class=error):
            job.failed_at = job.failed_at.replace(microsecond=job.seq % 1_000_000)
            job.save()
    limits(grouped=3, groups=1)
    page = get_page(root, queue_url(queue, "tasks"))
    assert [("Large" in row[0], row[1]) for row in rows(page, "#failures")] == [(True, "2")]
    assert [numbers(note) for note in page.texts(".vtrr-note")] == [[3], [1]]


def test_a_job_with_an_expired_lease_has_no_run_time(store, queue, root):
    put(queue.engine, *"ab")
    assert all(queue.lease(1, worker) for worker in ("killed", "alive"))
    store.lapse(queue.name, "killed")
    jobs = get_page(root, queue_url(queue, "jobs", "leased")).select(".vtrr-jobs tbody tr")
    assert [("killed" in job.text, "expired" in job.text) for job in jobs] == [
        (True, True),
        (False, False),
    ]


def test_errors_of_recent_retries_are_listed(queue, root, staff):
    put(queue.engine, *"abc")
    errors = TimeoutError("private"), TimeoutError("private"), KeyError("private")
    jobs = queue.lease(3)
    for job, error in zip(jobs, errors, strict=True):
        assert queue.retry(job, 3600, reason=error)
        queue.measure()
    url = queue_url(queue, "tasks")
    section = get_page(root, url).one("#retries")
    assert section.urls == [job_url(queue, jobs[n].id) for n in (2, 1)]
    assert "private" in section.text
    text = get_page(staff("view_queuestate"), url).one("#retries").text
    assert ("TimeoutError" in text, "private" in text) == (True, False)


@pytest.mark.stores("sqlite", "redis")
def test_the_latest_job_of_an_error_has_a_page_after_it_was_cancelled(queue, root, staff):
    [job_id] = put(queue.engine, "a")
    assert queue.retry(queue.lease(1)[0], 3600, reason=TimeoutError("private"))
    queue.measure()
    queue.purge()

    [url] = get_page(root, queue_url(queue, "tasks")).one("#retries").urls

    text = get_page(root, url).text
    assert (f"{job_id} was not found" in text, "private" in text) == (True, True)
    assert "private" not in get_page(staff("view_queuestate"), url).text


def test_a_worker_links_to_its_jobs(queue, root, limits):
    put(queue.engine, *"abcdefg")
    workers = ["other", "host:1&2", "other", "host:1&2", "other", "other", "host:1&2"]
    jobs = [queue.lease(1, one, lease_seconds=60 + n)[0] for n, one in enumerate(workers)]
    queue.measure()
    limits(running_searched=4, running_per_search=2)

    first = get_page(root, get_page(root, queue_url(queue)).links["host:1&2"])
    second = get_page(root, first.links["Next page"])

    shown = [[one["href"] for one in page.select(".vtrr-id a")] for page in (first, second)]
    assert shown == [[job_url(queue, jobs[n].id) for n in page] for page in ([1, 3], [6])]
