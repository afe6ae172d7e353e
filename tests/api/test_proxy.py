"""Run the nginx configuration from docs/reference/http.md in front of a real server."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any
from urllib.parse import quote, urlencode

import httpx
import pytest

from tests import services
from tests.api.proxy import NAME, PREFIX, Proxy, running_proxy, with_prefix
from tests.api.server import JOB, running_server
from tests.api.signing import SECRET, encoded, headers, staff
from tests.races.waiting import WAIT_TIMEOUT
from vtrr_django import get_queue
from vtrr_django.client import RemoteQueue

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True)]

VTRR = {
    "SECRET": SECRET,
    "QUEUES": {"default": {}, "large": {"MAX_PAYLOAD_BYTES": 16 * 1024 * 1024}},
}


@pytest.fixture(scope="module")
def server(tmp_path_factory, django_db_setup):
    services.need_program("nginx")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("VTRR_TEST_HOSTS", f"{NAME} localhost")
        with running_server(tmp_path_factory.mktemp("server"), vtrr=VTRR) as server:
            yield server


@pytest.fixture
def proxied(server, tmp_path):
    """A function that starts nginx in front of the server."""
    with ExitStack() as stack:

        def start(change: Callable[[str], str] = str, server: Any = server) -> Proxy:
            return stack.enter_context(running_proxy(tmp_path, server.port, change))

        yield start


def test_clients_work_through_the_proxy(proxied):
    proxy = proxied()
    wanted = encoded({"worker_id": "w"})
    run_one(proxy.queue())
    # A proxy might write it in another way, and would break the signature.
    job_id = "a//b;c=1,%2F"
    told = encoded({"task": "t", "id": job_id})
    assert proxy.ask("POST", "/default/jobs", told).json() == {"ids": [job_id]}
    [job] = proxy.ask("POST", "/default/claim", wanted).json()["jobs"]
    path, query = f"/default/jobs/{job_id}", urlencode({"token": job["token"]})
    signed = headers("DELETE", path, query)
    assert proxy.ask("DELETE", f"{quote(path)}?{query}", **signed).json() == {"done": True}
    large = encoded({"task": "t", "args": ["x" * 10_000_000]})
    assert proxy.ask("POST", "/large/jobs", large).status_code == 201
    too_large = b"x" * (16 * 1024 * 1024 + 1)
    assert proxy.ask("POST", "/large/jobs", too_large).status_code == 413


def run_one(queue: RemoteQueue) -> None:
    """Publish a job and run it with a remote worker."""
    ran: list[str] = []
    with queue:
        worker = queue.worker(wait=5, poll_interval=0.01)

        @queue.task
        def note(self: Any, text: str) -> None:
            ran.append(text)
            worker.stop()

        note.enqueue("through TLS", partition_key="acme")
        worker.run()
    assert ran == ["through TLS"]


# -- staff -------------------------------------------------------------------------


def bound(address: str) -> Callable[[str], str]:
    """Have nginx ask from another address, as from another machine."""

    def change(block: str) -> str:
        return block.replace("location / {", f"location / {{ proxy_bind {address};")

    return change


@pytest.mark.parametrize(
    ("change", "trusted", "status"),
    [
        (str, None, 201),
        (lambda block: block.replace("proxy_set_header Host", "#"), None, 403),
        (lambda block: block.replace("proxy_set_header X-Forwarded-Proto", "#"), None, 403),
        (bound("127.0.0.2"), None, 403),
        pytest.param(bound("127.0.0.2"), "127.0.0.2", 201, marks=pytest.mark.slow),
    ],
    ids=["as_written", "without_host", "without_scheme", "from_elsewhere", "from_elsewhere_told"],
)
def test_staff_may_steer_from_the_dashboard(
    proxied, server, serve, monkeypatch, change, trusted, status
):
    if trusted:
        monkeypatch.setenv("FORWARDED_ALLOW_IPS", trusted)
        server = serve(vtrr=VTRR)
    browser = staff("enqueue_jobs")
    cookie = f"sessionid={browser.cookies['sessionid'].value}"
    proxy = proxied(change, server)
    page = proxy.ask("GET", "/", Cookie=cookie)
    [token] = re.findall(r'data-csrf="(\w+)"', page.text)
    more = {
        "Cookie": f"{cookie}; csrftoken={page.cookies['csrftoken']}",
        "Origin": f"https://{NAME}",
        "Referer": f"https://{NAME}/",
        "X-CSRFToken": token,
    }
    answer = proxy.ask("POST", "/default/jobs", JOB, **more)
    assert answer.status_code == status, answer.text


# -- below a path ------------------------------------------------------------------


def test_the_documented_path_prefix_works(proxied):
    proxy = proxied(with_prefix)
    run_one(proxy.queue(PREFIX))
    document = proxy.ask("GET", f"{PREFIX}/openapi.json").json()
    assert document["servers"] == [{"url": PREFIX}]


# -- the dashboard -----------------------------------------------------------------


@pytest.mark.parametrize(("change", "prefix"), [(str, ""), (with_prefix, PREFIX)])
@pytest.mark.parametrize("login", ["secret", "session"])
def test_the_dashboard_logs_in_reads_and_pauses(proxied, settings, change, prefix, login):
    """Send what a browser does, whose Host and Origin headers include the proxy's port."""
    settings.VTRR, proxy = VTRR, proxied(change)
    origin = f"https://localhost:{proxy.port}"
    with httpx.Client(
        base_url=origin + prefix, verify=proxy.trusted, timeout=WAIT_TIMEOUT, trust_env=False
    ) as browser:
        assert 'data-open="yes"' not in browser.get("/").text
        assert browser.get("/queues").status_code == 401

        if login == "secret":
            browser.auth = httpx.BasicAuth("vtrr", SECRET)
        else:
            session = staff("view_queuestate", "steer_queues").cookies["sessionid"]
            browser.cookies["sessionid"] = session.value
            [token] = re.findall(r'data-csrf="(\w+)"', browser.get("/").text)
            browser.headers["X-CSRFToken"] = token

        assert browser.get("/default/stats").json()["paused"] is False
        paused = browser.post("/default/pause", json={}, headers={"Origin": origin})
        assert paused.status_code == 200, paused.text
    assert get_queue().depth().paused
