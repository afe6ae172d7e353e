"""The ``vtrr`` console script."""

import shlex
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import httpx
import pytest

from tests.contrib.liteworks.files import File, SendEmail, envelope
from tests.liteworks.programs import VTRR
from tests.races.waiting import WAIT_TIMEOUT, until
from vtrr_django import UnknownQueueError
from vtrr_django.client import RemoteQueue
from vtrr_django.liteworks import Liteworks

pytestmark = pytest.mark.extended

SECRET = "s3cret"
WITH_SECRET = ("--host", "127.0.0.1", "--secret", SECRET)


def get(url, secret=SECRET):
    return httpx.get(url, auth=("anyone", secret), timeout=WAIT_TIMEOUT)


def test_accepted_jobs_survive_a_killed_server(programs):
    server, url = programs.serve(*WITH_SECRET)
    names, accepted = ["emails", "reports"], []
    workers = [
        programs.python(f"""
            queue = Liteworks(None, {name!r}, {url!r}, 2, {SECRET!r})
            queue.handler(fn=send_email)
            queue.worker(poll_interval=0.05).run()
        """)
        for name in names
    ]

    def publish(name):
        with RemoteQueue(name, base_url=url, secret=SECRET) as queue:
            for number in range(100):
                queue.publish(SendEmail(f"{name}-{number}"))
                accepted.append(f"{name}-{number}")

    with ThreadPoolExecutor() as pool:
        publishers = pool.map(publish, names)
        until(lambda: len(accepted) >= 30, "jobs to be accepted")
        server.kill()
        server, _ = programs.serve(*WITH_SECRET, "--port", url.rpartition(":")[2])
        list(publishers)

    until(
        lambda: all(get(f"{url}/{name}/stats").json()["completed"] == 100 for name in names),
        "all jobs to complete",
    )
    assert {line for worker in workers for line in worker.out.split()} == set(accepted)
    assert programs.queue_files() == ["emails.db", "reports.db"]
    server.signal(signal.SIGTERM)
    assert server.end().status == 0


def test_only_authorized_requests_create_queues_up_to_the_limit(programs):
    _, url = programs.serve("--host", "127.0.0.1", VTRR_SECRET=SECRET)
    assert get(f"{url}/emails/stats", secret="wrong").status_code == 401
    assert get(f"{url}/a.b/stats").status_code == 404
    assert get(f"{url}/health").status_code == 200
    assert get(f"{url}/queues").json() == programs.queue_files() == []

    for number in range(99):
        (programs.data / f"queue-{number}.db").touch()
    with ThreadPoolExecutor() as pool:
        responses = list(pool.map(get, [f"{url}/{name}/stats" for name in "aabb"]))

    assert sorted(response.status_code for response in responses) == [200, 200, 404, 404]
    assert any("allows 100 queues" in response.text for response in responses)
    assert len(programs.queue_files()) == 100


def test_responses_have_the_shapes_of_liteworks(programs):
    _, url = programs.serve()
    before = time.time() - 1
    client = Liteworks(queue="emails", base_url=url)
    with client.queue as queue:
        client.publish_many(SendEmail(to) for to in "abc")
        completed, failed = queue.lease(2)
        queue.ack(completed)
        queue.fail(failed, "Bounced")

        for stats in (get(f"{url}/emails/stats").json(), client.stats()):
            assert before < stats["oldest_ready_at"] < time.time()
            assert before < stats["recent_runs"][0]["completed_at"] < time.time()
            assert before < stats["recent_failures"][0]["failed_at"] < time.time()
        assert isinstance(queue.stats()["oldest_ready_at"], datetime)
    assert get(f"{url}/queues").json() == ["emails"]
    assert get(f"{url}/queues?include=counts").json()["queues"][0]["ready"] == 1
    schemas = get(f"{url}/openapi.json").json()["components"]["schemas"]
    assert schemas["Run"]["properties"]["completed_at"]["type"] == "number"


def test_server_without_a_secret_stays_on_loopback(programs):
    server, url = programs.serve("--host", "0.0.0.0")  # noqa: S104
    assert url.startswith("http://127.0.0.1:")
    assert "loopback only" in server.err


def test_completed_retention(programs):
    _, url = programs.serve("--completed-retention", "0")
    with RemoteQueue(base_url=url) as queue:
        queue.publish(SendEmail("a"))
        assert queue.ack(*queue.lease())
        assert queue.stats()["completed"] == 0


def test_liteworks_file_is_left_alone_and_the_suggested_command_imports_it(programs):
    programs.data.mkdir()
    old = File(programs.data)
    old.jobs({"payload": envelope("ann", "app.messages.SendEmail")})
    content = old.path.read_bytes()

    server, url = programs.serve()
    assert "Not serving emails.db" in server.err
    assert get(f"{url}/queues").json() == []
    with RemoteQueue("emails", base_url=url) as queue, pytest.raises(UnknownQueueError) as error:
        queue.publish(SendEmail("bob"))

    result = programs.start(VTRR, *shlex.split(str(error.value).partition("with: vtrr ")[2])).end()
    assert result.status == 0, result.err
    assert programs.output("""
        queue = Liteworks("NEW_DIR", "emails")
        queue.handler(send_email)
        queue.worker(burst=True).run()
    """) == ["ann"]
    assert old.path.read_bytes() == content


@pytest.mark.parametrize(
    ("arguments", "message"),
    [(["serve", "--secret", ""], "secret: Must be"), (["import", "typo.db"], "Cannot open")],
)
def test_invalid_arguments_create_no_files(programs, arguments, message):
    result = programs.start(VTRR, *arguments).end()
    assert result.status == 1
    assert result.err.startswith(f"vtrr: error: {message}")
    assert not programs.data.exists()
