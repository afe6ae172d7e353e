"""Programs that were written for 0.2.0. They use nothing that it lacks, so they also run there."""

import itertools

import pytest
from django.contrib.auth.models import Group, User
from django.db.models import Prefetch

from tests.steps.helpers import run
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]


@pytest.mark.parametrize("interrupt", [False, True])
@pytest.mark.parametrize(
    "refusal",
    [
        {"ok": False, "error": "ratelimited"},
        {"errors": [{"id": "429", "message": "Slow down"}]},
        {"status": "pending"},
        "busy",
    ],
)
def test_a_function_can_return_its_own_cursor_to_ask_again(queue, refusal, interrupt):
    seen, refusals = [], [refusal] * 3

    def fetch(cursor):
        if cursor == 2 and refusals:
            return refusals.pop(), cursor
        number = cursor or 0
        return {"ok": True, "records": [number]}, number + 1 if number < 4 else None

    def task(self):
        for page in self.iterate("pages", fetch):
            seen.extend([] if page == refusal else page["records"])

    assert (run(queue, task, interrupt=interrupt).reason, seen) == ("", [0, 1, 2, 3, 4])


def prefetched_users():
    users = Prefetch("user_set", User.objects.exclude(username="c"))
    return Group.objects.prefetch_related(users).get().user_set.all()


@pytest.mark.parametrize("interrupt", [False, True])
@pytest.mark.parametrize("select", [lambda: User.objects.exclude(username="c"), prefetched_users])
def test_saving_the_rows_of_an_evaluated_queryset_does_not_undo_a_step(queue, select, interrupt):
    Group.objects.create().user_set.set(User.objects.create(username=name) for name in "abc")

    def task(self):
        rows = select()
        if not rows:
            return
        self.step("pay", User.objects.update, email="paid")
        for row in self.iterate("rows", rows):
            row.is_staff = True
            row.save()

    assert not run(queue, task, interrupt=interrupt).reason
    stored = User.objects.order_by("pk").values_list("email", "is_staff")
    assert list(stored) == [("paid", True), ("paid", True), ("paid", False)]


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize("interrupt", [False, True])
@pytest.mark.parametrize("key", ["id", "file_id"])
def test_a_retry_and_a_requeue_get_new_signed_urls(queue, retries, interrupt, key):
    signatures, downloaded, requests = ["first", "second"], [], itertools.count()

    def fetch(cursor):
        names = "de" if cursor else "abc"
        files = [{key: one, "url": f"https://files.test/{one}?s={signatures[0]}"} for one in names]
        return {"files": files, "request": next(requests)}, None if cursor else "next"

    def download(url):
        if url.endswith("b?s=first"):
            signatures[:] = ["second"]
        if not url.endswith(signatures[0]):
            raise PermissionError("403")
        downloaded.append(url.rpartition("/")[2])

    def task(self):
        for page in self.iterate("pages", fetch):
            for file in page["files"]:
                self.step(f"download {file[key]}", download, file["url"])

    job = run(queue, task, interrupt=interrupt, max_retries=retries)
    assert queue.requeue() == ([] if retries else [job.id])
    run_jobs(queue, interrupt=interrupt)
    assert queue.find(job.id).status == "completed"
    assert downloaded == ["a?s=first", *(f"{one}?s=second" for one in "bcde")]
