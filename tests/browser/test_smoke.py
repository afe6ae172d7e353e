"""A whole action in the admin, from logging in to its result."""

from tests.admin.helpers import FAILED
from tests.api.signing import staff_user
from tests.browser.data import fail, waiting
from vtrr_django.models import FailedJob


def test_log_in_and_requeue_all_failed_jobs_of_a_tenant(browser, queue):
    matching = fail(queue, *["acme"] * 51)  # More than one page.
    [other] = fail(queue, "globex")
    user = staff_user(is_superuser=True, password="password of boss")
    browser.open(f"{FAILED}?partition=acme")
    browser.fill("#id_username", user.username)
    browser.fill("#id_password", "password of boss")
    browser.follow("#login-form [type=submit]")

    browser.click("#action-toggle")
    browser.click(".actions .question a")
    browser.choose_action("requeue")
    browser.follow(".vtrr-bulk button")

    browser.wait_for(".messagelist .success")  # The page's script sends the remaining batches.
    assert browser.path == FAILED
    assert {job.id for job in waiting(queue)} == set(matching)
    assert FailedJob.objects.get().id == other
