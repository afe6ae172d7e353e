"""A client that got no response sends its files again, with the same tokens."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connection

from example_project.uploads import services
from example_project.uploads.models import Upload
from example_project.uploads.tasks import queue
from tests.admin.helpers import log_in
from tests.example.site.test_uploading import JSON, a_file, stored
from tests.races.waiting import WAIT_TIMEOUT
from vtrr_django.models import Job


def send(client, tokens, *files):
    """Return the names of the files that were stored."""
    response = client.post("/", {"files": files, "tokens": tokens}, headers=JSON)
    assert response.status_code == 201
    created = Upload.objects.filter(pk__in=response.json()["created"]).order_by("pk")
    return [upload.original_name for upload in created]


def test_a_repeated_request_stores_and_enqueues_nothing(as_ann, media):
    assert send(as_ann, "x y", a_file("a"), a_file("b")) == ["a", "b"]
    assert send(as_ann, "x y", a_file("a"), a_file("b")) == []

    assert set(map(str, stored(media))) == {upload.file.path for upload in Upload.objects.all()}
    assert (Job.objects.count(), len(queue.batches())) == (2, 1)


def test_only_the_missing_files_of_a_repeated_request_are_stored(as_ann, media):
    send(as_ann, "y", a_file("b"))

    assert send(as_ann, "x y z", a_file("a"), a_file("b"), a_file("c")) == ["a", "c"]
    assert len(stored(media)) == Job.objects.count() == 3


def test_only_the_same_owner_token_name_and_content_make_a_repeat(as_ann, as_bob):
    send(as_ann, "x", a_file("a"))

    assert send(as_bob, "x", a_file("a")) == ["a"]
    assert send(as_ann, "y", a_file("a")) == ["a"]
    assert send(as_ann, "x", a_file("b")) == ["b"]
    assert send(as_ann, "x", a_file("a", b"one 2 3\n")) == ["a"]
    assert send(as_ann, "", a_file("a")) == send(as_ann, "", a_file("a")) == ["a"]


def test_equal_files_in_one_request_are_each_stored_once(as_ann):
    assert send(as_ann, "x x", a_file("a"), a_file("a")) == ["a", "a"]
    assert send(as_ann, "x x", a_file("a"), a_file("a")) == []


def test_the_plain_form_has_a_new_token_each_time(as_ann):
    first, second = (
        re.search(r'name="tokens" value="(\w+)"', as_ann.get("/").text).group(1) for _ in range(2)
    )
    for token in (first, first, second):
        assert as_ann.post("/", {"files": [a_file()], "tokens": token}).url == "/"

    assert Upload.objects.count() == 2


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("first_fails", [False, True])
def test_a_repeat_waits_for_a_request_that_is_still_running(ann, media, monkeypatch, first_fails):
    enqueue, clients = services.process_upload.queue, [log_in(ann), log_in(ann)]
    first_is_uncommitted, repeat_is_waiting = threading.Event(), threading.Event()

    def enqueue_slowly(**kwargs):
        enqueue(**kwargs)
        if not first_is_uncommitted.is_set():
            first_is_uncommitted.set()
            assert repeat_is_waiting.wait(WAIT_TIMEOUT)
            if first_fails:
                raise OSError("The first request failed.")

    def notice_transaction(execute, sql, *args):
        if sql.startswith("BEGIN") and first_is_uncommitted.is_set():
            repeat_is_waiting.set()
        return execute(sql, *args)

    def post(client):
        client.raise_request_exception = False
        try:
            with connection.execute_wrapper(notice_transaction):
                return client.post("/", {"files": [a_file()], "tokens": "x"}, headers=JSON)
        finally:
            connection.close()

    monkeypatch.setattr(services.process_upload, "queue", enqueue_slowly)
    with ThreadPoolExecutor() as pool:
        first = pool.submit(post, clients[0])
        assert first_is_uncommitted.wait(WAIT_TIMEOUT)
        repeat = pool.submit(post, clients[1])

    assert first.result().status_code == (500 if first_fails else 201)
    assert len(repeat.result().json()["created"]) == first_fails
    assert list(map(str, stored(media))) == [Upload.objects.get().file.path]
    assert Job.objects.count() == 1
