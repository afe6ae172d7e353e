"""Bulk actions that were started before migration 0009.

The fixture is a dump of what commit da83cb1 stored, with two jobs per batch:

- Entry 1 copies acme's five jobs. It crashed after its second batch, before recording it.
- Entry 3 has requeued two of globex's three jobs.
- Entry 5 was stopped after discarding two of initech's four jobs.
- Entry 7 has copied initech-3.
"""

from pathlib import Path

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.core.management import call_command

from tests.admin.helpers import (
    FAILED,
    JSON,
    RUN,
    error_message,
    failed_ids,
    finish,
    get_page,
    history_url,
    log_in,
    logged,
    messages,
    submit,
)
from tests.admin.html import numbers
from vtrr_django.models import BulkAction, FailedJob, Job

pytestmark = pytest.mark.extended


@pytest.fixture
def root(alias, settings, small_chunks):
    settings.SECRET_KEY = "before the upgrade"
    call_command("loaddata", Path(__file__).with_name("bulk_before_0009.jsonl"), verbosity=0)
    return log_in(User.objects.get())


def test_crashed_action_resumes_from_the_log_without_duplicates(root):
    page = get_page(root, root.get(LogEntry.objects.get(pk=1).get_admin_url()).url)
    assert numbers(page.one("#vtrr-run-text").text) == [2, 5]

    assert messages(finish(root, submit(root, page))) == [("success", 5)]

    copies = Job.objects.filter(partition_key="acme")
    assert sorted(job.parent_id for job in copies) == [f"acme-{n}" for n in range(5)]
    assert [numbers(text)[-1] for text in logged(pk__in=[1, 2])] == [5, 5]
    assert len(logged()) == 8


def test_open_progress_page_finishes_its_action(root, staff):
    before = failed_ids()
    assert error_message(staff("view_failedjob", "requeue_jobs").post(f"{RUN}3/"))

    response = root.post(f"{RUN}3/", headers=JSON)

    assert response.json() == {"location": f"{FAILED}?q=globex&failed_at__gte=2020-01-01"}
    assert messages(response) == [("success", 3)]
    assert before - failed_ids() == {"globex-2"}


def test_stopped_action_is_not_restarted_by_its_old_forms(root):
    before = failed_ids()
    token = logged(pk=5)[0].partition("[run ")[2].split()[1]

    assert error_message(root.post(RUN, {"run": token}))
    assert messages(root.post(f"{RUN}5/")) == [("info", 2, 4)]
    assert failed_ids() == before


def test_unverifiable_action_is_reported_as_unfinished(root, settings):
    settings.SECRET_KEY = "another key"

    message = error_message(log_in(root.user).post(f"{RUN}3/"))

    assert message.endswith("Not ended yet: 2 requeued.")
    assert "globex-2" in failed_ids()


def test_corrupt_progress_is_rejected(root):
    for text in ("[run ", "x [run x", "x [run x y {}]"):
        LogEntry.objects.update(change_message=text)
        assert error_message(root.post(f"{RUN}3/"))
        assert root.get(f"{RUN}3/").url == FAILED
    assert not BulkAction.objects.exists()


def test_job_log_hides_the_stored_progress(root):
    url = history_url(FailedJob.objects.get(id="initech-3"), "history")
    text = get_page(root, url).one("#change-history").text

    assert "initech-3" in text
    assert "{" not in text
