"""Running a bulk action batch by batch: its progress page, result and log entries."""

from datetime import timedelta

import pytest
from django.contrib.admin.models import LogEntry
from django.core import signing

from tests.admin.helpers import (
    FAILED,
    JSON,
    RUN,
    add,
    add_failed,
    confirmation,
    error_message,
    fail_jobs,
    failed_ids,
    finish,
    get_page,
    history_url,
    ids,
    intercept,
    live_ids,
    log_in,
    logged,
    messages,
    post_forms,
    queue_url,
    run,
    start,
    submit,
)
from tests.admin.html import numbers
from vtrr_django import get_queue
from vtrr_django.models import (
    BulkAction,
    CompletedJob,
    Job,
)

pytestmark = pytest.mark.usefixtures("small_chunks")


def progress(page):
    return numbers(page.one("#vtrr-run-text").text)


def is_read_only(page):
    return not post_forms(page) and "bulk.js" not in page.html


def log_entry():
    return LogEntry.objects.get(content_type__model="failedjob")


def test_each_post_processes_one_batch(alias, root):
    rows = add_failed(alias, "one", 3) + add_failed(alias, "two", 2)
    response = start(root, "requeue")
    assert "no-store" in root.get(response.url).headers["Cache-Control"]

    for done in (2, 4):
        page = get_page(root, response.url)
        assert not is_read_only(page)
        assert progress(page) == [done, 5]
        assert page.one("progress")["value"] == str(done * 20)
        assert live_ids() == ids(rows[:done])
        response = submit(root, page)

    assert messages(response) == [("success", 5)]
    assert (failed_ids(), live_ids()) == (set(), ids(rows))


def test_copy_requeue_and_discard(queue, root):
    alias, query = queue.config.database, f"?queue={queue.name}"
    add(CompletedJob, alias, queue.name)
    fail_jobs(queue, 3)
    assert run(root, "discard", query) == [("success", 3)]
    assert (failed_ids(alias), queue.depth().ready) == (set(), 0)
    assert CompletedJob.objects.using(alias).count() == 1

    job_ids = fail_jobs(queue, 3)
    assert run(root, "copy", query) == [("success", 3)]
    assert failed_ids(alias) == set(job_ids)
    assert run(root, "requeue", query) == [("success", 3)]
    assert failed_ids(alias) == set()

    jobs = queue.jobs().jobs
    assert [job.parent_id for job in jobs[:3]] == [job.id for job in jobs[3:]] == job_ids


def test_matching_jobs_that_are_far_apart_are_found(alias, root, limits):
    limits(bulk_rows_scanned=2)
    wanted = []
    for _ in range(3):
        wanted += add_failed(alias, "one", partition_key="globex")
        add_failed(alias, "one", 5)

    assert run(root, "requeue", "?partition=globex") == [("success", 3)]
    assert live_ids() == ids(wanted)


def test_progress_as_json(alias, root):
    add_failed(alias, "one", 5)
    url = start(root, "discard", "?queue=one").url

    data = root.post(url, headers=JSON).json()
    assert (data["percent"], numbers(data["text"]), data["trouble"]) == (80, [4, 5], "")

    response = root.post(url, headers=JSON)
    assert response.json() == {"location": f"{FAILED}?queue=one"}
    assert messages(response) == [("success", 5)]


def test_confirming_again_continues_the_same_action(alias, root):
    rows = add_failed(alias, "one", 5)
    data = confirmation(root, "copy")

    assert root.post(RUN, data).url == root.post(RUN, data).url
    assert messages(root.post(RUN, data)) == [("success", 5)]
    add_failed(alias, "one")
    assert messages(root.post(RUN, data)) == [("info", 5)]

    assert sorted(job.parent_id for job in Job.objects.all()) == sorted(ids(rows))
    assert log_entry()


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_jobs_that_fail_during_the_action_are_not_included(queue, root):
    fail_jobs(queue, 3)
    response = start(root, "requeue")
    again = queue.lease(2)
    for job in again:
        assert queue.fail(job, "again")

    assert messages(finish(root, response)) == [("success", 3)]
    assert len(again) == 2
    assert failed_ids(queue.config.database) == ids(again)


def test_two_users_share_the_jobs_and_are_warned(alias, root, staff):
    rows = add_failed(alias, "one", 7)
    other = staff("view_failedjob", "requeue_jobs")
    data = confirmation(other, "discard")
    first, second = start(root, "requeue"), other.post(RUN, data)

    assert messages(finish(root, first)) == [("success", 5), ("warning", 2)]
    assert messages(finish(other, second)) == [("success", 2), ("warning", 5)]
    assert live_ids() == ids(rows) - ids(rows[2:4])


def test_stopped_action_cannot_continue(alias, root):
    add_failed(alias, "one", 5)
    data = confirmation(root, "requeue", "?queue=one")
    url = root.post(RUN, data).url
    while_running = logged(object_id="one")

    response = root.post(url, {"stop": "1"})

    assert (response.url, messages(response)) == (f"{FAILED}?queue=one", [("success", 2, 5)])
    for response in (root.post(url), root.post(url, {"stop": "1"}), root.post(RUN, data)):
        assert messages(response) == [("info", 2, 5)]
    assert len(failed_ids()) == 3
    page = get_page(root, url)
    assert is_read_only(page)
    assert numbers(page.one(".vtrr-note").text) == [2, 5]
    assert [2 in numbers(text) for text in while_running + logged(object_id="one")] == [False, True]


def test_page_of_a_finished_action_shows_the_result(alias, root):
    add_failed(alias, "legacy", 2)
    add_failed(alias, "one", 3)
    response = start(root, "requeue", "?partition=acme")
    finish(root, response)

    page = get_page(root, response.url)

    assert [numbers(text) for text in page.texts(".vtrr-note")] == [[3], [2]]
    assert is_read_only(page)
    assert f"{FAILED}?partition=acme" in page.urls


def test_page_continues_automatically_only_right_after_a_click(alias, root, limits):
    def autostarts(client, url):
        return "data-autostart" in get_page(client, url).one("#vtrr-run").attrs

    add_failed(alias, "one", 7)
    earlier, latest = start(root, "copy").url, start(root, "copy").url

    assert not autostarts(root, earlier)
    assert not autostarts(log_in(root.user), f"{latest}?go=1")
    assert autostarts(root, latest)
    assert not autostarts(root, latest)
    root.post(earlier)
    assert autostarts(root, earlier)
    root.post(earlier)
    limits(autostart_max_age=-1)
    assert not autostarts(root, earlier)


def test_confirmation_expires_but_a_started_action_does_not(alias, root, limits):
    add_failed(alias, "one", 3)
    data, response = confirmation(root, "discard"), start(root, "copy")
    limits(confirmation_max_age=-1)

    assert error_message(root.post(RUN, data))
    assert messages(finish(log_in(root.user), response)) == [("success", 3)]


def test_other_users_can_watch_but_not_confirm_continue_or_stop(alias, root, staff):
    add_failed(alias, "one", 5)
    other, data = staff("view_failedjob", "requeue_jobs"), confirmation(root, "discard")
    assert error_message(other.post(RUN, data))
    url = root.post(RUN, data).url

    for stop in ({}, {"stop": "1"}):
        assert error_message(other.post(RUN, data | stop))
        assert error_message(other.post(url, stop))

    page = get_page(other, url)
    assert progress(page) == [2, 5]
    assert is_read_only(page)
    assert "root" in page.one(".vtrr-bulk").text
    assert len(failed_ids()) == 3


def test_confirmation_needs_a_post_with_a_valid_signature(alias, root):
    rows = add_failed(alias, "one")
    signed, other = (confirmation(root, action)["run"] for action in ("discard", "requeue"))
    value = signed.rpartition(":")[0]
    swapped = f"{value}:{other.rpartition(':')[2]}"
    wrong_salt = signing.Signer(salt="another").sign(value)

    for text in ("", "x", "\0", "a:b:c", signed[:-2], f"{value}:", swapped, wrong_salt):
        assert error_message(root.post(RUN, {"run": text}))
    assert error_message(root.post(RUN))
    assert root.get(RUN, {"run": signed}).url == FAILED

    assert (failed_ids(), logged()) == (ids(rows), [])


def test_unknown_action_redirects_to_the_list(alias, root):
    root.post("/admin/auth/group/add/", {"name": "new"})

    for number in (0, LogEntry.objects.get().pk, 9**30):
        url = f"{RUN}{number}/"
        assert root.get(url).url == FAILED
        assert error_message(root.post(url))
        assert root.post(url, headers=JSON).json() == {"location": FAILED}


def test_action_is_logged_for_each_queue(alias, root):
    add_failed(alias, "legacy")
    rows = add_failed(alias, "one", 5) + add_failed(alias, "two", 2)
    response = start(root, "discard", "?partition=acme")
    get_queue("one").discard([rows[4].id])

    finish(root, response)

    [one], [two] = logged(object_id="one"), logged(object_id="two")
    # The queue's jobs, all jobs, the skipped jobs, and the queue's discarded jobs.
    assert (numbers(one), numbers(two)) == ([7, 1, 5, 4], [7, 1, 2, 2])
    assert logged(object_id="legacy") == []
    assert one in get_page(root, queue_url(get_queue("one"), "history")).text
    entry = log_entry()
    assert (entry.user, entry.is_deletion()) == (root.user, True)
    assert "acme" in entry.object_repr
    assert root.get(entry.get_admin_url()).url == response.url


def test_action_on_one_job_is_in_that_jobs_log(alias, root):
    [row] = add_failed(alias, "one")
    run(root, "copy", rows=[row])
    entry = log_entry()
    assert (entry.is_change(), entry.get_admin_url()) == (True, history_url(row))
    entry.pk, entry.change_message = None, "An entry from another app."
    entry.save()

    text = get_page(root, history_url(row, "history")).one("#change-history").text

    assert row.id in text
    assert entry.change_message in text


def test_action_survives_a_new_secret_key_and_a_cleared_log(alias, root, settings):
    add_failed(alias, "one", 3)
    response = start(root, "discard")
    LogEntry.objects.all().delete()
    settings.SECRET_KEY = "another key"

    assert messages(finish(log_in(root.user), response)) == [("success", 3)]


def test_starting_an_action_prunes_old_ones(alias, root):
    add_failed(alias, "one", 5)
    old, recent = start(root, "copy"), start(root, "copy")
    for row, days in zip(BulkAction.objects.order_by("log_entry"), (91, 89), strict=True):
        row.updated_at -= timedelta(days=days)
        row.save()

    start(root, "copy")

    assert messages(root.post(old.url)) == [("error", 5, 2)]
    assert messages(finish(root, recent)) == [("success", 5)]


@pytest.mark.service("postgres")
@pytest.mark.django_db(databases=["default", "postgres"])
def test_progress_is_stored_with_the_jobs_and_ignores_other_outages(settings, root):
    settings.DATABASE_ROUTERS = ["vtrr_django.routers.VTRRRouter"]
    settings.VTRR = {"QUEUES": {"lost": {"DATABASE": "nowhere"}, "one": {"DATABASE": "postgres"}}}
    add_failed("postgres", "one", 3)

    assert run(root, "requeue", "?queue=one") == [("success", 3)]
    assert [BulkAction.objects.using(db).count() for db in ("default", "postgres")] == [0, 1]
    assert "nowhere" in root.post(f"{RUN}0/", headers=JSON).json()["trouble"]


def test_action_ends_if_its_progress_is_deleted(alias, root, monkeypatch):
    def delete_progress(original, job_ids, call):
        BulkAction.objects.all().delete()
        return original(job_ids)

    add_failed(alias, "one", 3)
    intercept(monkeypatch, "copy", delete_progress)

    response = start(root, "copy")

    assert error_message(response)
    assert response.url == FAILED
