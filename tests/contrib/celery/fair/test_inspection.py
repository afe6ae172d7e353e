"""Held messages in the admin and the HTTP API, which must never deserialize them."""

import json
import pickle

import pytest
from django.contrib.auth.models import User
from kombu import serialization

from tests.admin.helpers import COMPLETED, FAILED, history_url, job_url, log_in, queue_url
from tests.api.api_client import Api
from tests.contrib.celery.fair.project.tasks import Tripwire, describe
from vtrr_django.domain.job import CELERY_MESSAGE

pytestmark = pytest.mark.django_db(transaction=True)


def redact(task_name, args, kwargs):
    return args, dict.fromkeys(kwargs, f"redacted in {task_name}")


@pytest.fixture
def api(site, settings):
    settings.VTRR = {**settings.VTRR, "ALLOW_LOOPBACK": True}
    settings.ROOT_URLCONF = "vtrr_django.api.urls"
    settings.ALLOWED_HOSTS = ["localhost"]
    return Api(site.queue.name)


@pytest.fixture
def admin_pages(site, settings, key):
    """A function that sends a task three times, and returns the HTML of every page about it."""

    def get(*args, **options):
        settings.ROOT_URLCONF = "tests.admin.urls"
        queue, client = site.queue, log_in(User.objects.create_superuser(key))
        sent = [describe.apply_async(*args, **options) for _ in range(3)]
        first, second = queue.lease(2)
        queue.ack(first)
        queue.fail(second, reason="The task failed.")
        urls = {
            "ready": queue_url(queue, "jobs", "ready"),
            "job": job_url(queue, site.jobs()[0].id),
            "completed jobs": f"{COMPLETED}?partition={key}",  # Other tests share the queue.
            "failed jobs": f"{FAILED}?partition={key}",
            "search": queue_url(queue, "search", q=sent[0].id),
            **dict(zip(("completed", "failed"), map(history_url, site.history(2)), strict=True)),
        }
        responses = {name: client.get(url) for name, url in urls.items()}
        assert {response.status_code for response in responses.values()} == {200}
        return {name: response.content.decode() for name, response in responses.items()}

    return get


def pages_with(text, pages):
    return {name for name, html in pages.items() if text in html.replace("<wbr>", "")}


@pytest.mark.extended
def test_the_admin_shows_the_task_and_its_redacted_arguments(site, admin_pages, settings):
    settings.VTRR = {**settings.VTRR, "REDACT": redact}
    pages = admin_pages(["visible-value"], {"password": "hunter2"})
    assert pages_with(describe.name, pages) == set(pages)
    assert pages_with("visible-value", pages) == set(pages)
    assert pages_with(f"redacted in {describe.name}", pages) >= {"job", "completed", "failed"}
    message = json.loads(json.loads(site.jobs()[0].payload)["options"][CELERY_MESSAGE])
    assert pages_with("hunter2", pages) == pages_with(message["body"][:32], pages) == set()


@pytest.mark.parametrize("option", ["argsrepr", "kwargsrepr"])
def test_argsrepr_hides_the_arguments(admin_pages, option):
    pages = admin_pages(["hunter2"], {"password": "hunter2"}, **{option: "(***)"})
    assert pages_with("hunter2", pages) == set()
    assert "job" in pages_with("hidden", pages)


@pytest.mark.extended
def test_another_serializer_hides_the_arguments_because_it_may_encrypt_them(admin_pages):
    serialization.register("hex", lambda body: json.dumps(body).encode().hex(), str, "text/hex")
    try:
        pages = admin_pages(["hunter2"], serializer="hex")
    finally:
        serialization.unregister("hex")
    assert pages_with("hunter2", pages) == set()


@pytest.mark.extended
def test_the_admin_never_loads_a_pickle(admin_pages, tmp_path):
    tripwire = Tripwire(tmp_path / "loaded")
    pages = admin_pages([tripwire], serializer="pickle")
    assert "job" in pages_with("Tripwire", pages)
    assert not tripwire.path.exists()
    pickle.loads(pickle.dumps(tripwire))  # noqa: S301 - this shows that the tripwire works
    assert tripwire.path.exists()


def test_the_http_api_names_the_task_and_never_loads_a_pickle(site, api, tmp_path):
    tripwire = Tripwire(tmp_path / "loaded")
    describe.apply_async([tripwire], serializer="pickle")
    [job] = api.claim()
    assert (job["task"], job["args"]) == (describe.name, ["<Tripwire>"])
    assert api.post("fail", {"id": job["id"], "token": job["token"]}).status == 200
    assert describe.name in json.dumps(api.get("stats").body)
    assert api.post("requeue", {"ids": [job["id"]]}).status == 200
    assert api.get(api.path_of(job)).body["status"] == "waiting"
    assert not tripwire.path.exists()


def test_the_http_api_cannot_store_a_celery_message(site, api):
    describe.delay()
    [job] = site.queue.lease()
    site.remove_make_fair()  # Otherwise the server refuses every job for this queue.
    for fields in ({"options": job.options}, job.options):
        answer = api.post("jobs", {"task": describe.name, **fields})
        assert answer.status == 400
        assert CELERY_MESSAGE in json.dumps(answer.body)
    assert site.queue.depth().ready == 0
