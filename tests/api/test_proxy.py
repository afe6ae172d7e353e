"""Run the nginx configuration from docs/reference/http.md in front of a real server."""

from __future__ import annotations

import re
import socket
import ssl
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

import httpx
import pytest

from tests import services
from tests.api.server import JOB, JSON, running_server
from tests.api.signing import SECRET, encoded, headers, staff
from tests.docs.pages import read
from tests.ports import claim_port
from tests.races.waiting import WAIT_TIMEOUT, until
from vtrr_django.client import RemoteQueue

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True)]

[BLOCK] = re.findall(r"```nginx\n(.*?)```", read("reference/http"), re.DOTALL)
[NAME] = re.findall(r"server_name (\S+);", BLOCK)
VTRR = {
    "SECRET": SECRET,
    "QUEUES": {"default": {}, "large": {"MAX_PAYLOAD_BYTES": 16 * 1024 * 1024}},
}

# It forks nothing, and keeps all it writes in its folder.
AROUND = """
daemon off;
master_process off;
pid nginx.pid;
error_log stderr warn;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
%s
}
"""


class Proxy(NamedTuple):
    """An nginx.

    Attributes:
        port: where it listens, with TLS.
        trusted: who trusts its certificate.
    """

    port: int
    trusted: ssl.SSLContext

    def client(self) -> httpx.Client:
        """Return whoever has looked up the server's name, and found this machine."""
        return httpx.Client(
            base_url=f"https://127.0.0.1:{self.port}",
            verify=self.trusted,
            headers={"Host": NAME},
            timeout=WAIT_TIMEOUT,
            trust_env=False,
        )

    def ask(self, method: str, path: str, body: bytes = b"", **more: str) -> httpx.Response:
        """Ask as who has the secret, or with other headers."""
        told = more or headers(method, path, body=body)
        with self.client() as client:
            return client.request(
                method,
                path,
                content=body or None,
                headers=told | JSON,
                extensions={"sni_hostname": NAME},
            )

    def queue(self, path: str = "") -> RemoteQueue:
        """Return a client's queue; the certificate is for its machine too."""
        options = {"verify": self.trusted, "trust_env": False}
        url = f"https://localhost:{self.port}{path}"
        return RemoteQueue("default", base_url=url, secret=SECRET, http_options=options)


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    services.need_program("openssl")
    folder = tmp_path_factory.mktemp("certificate")
    public, private = folder / "public.pem", folder / "private.pem"
    subprocess.run(
        [
            *("openssl", "req", "-x509", "-nodes", "-days", "2", "-subj", f"/CN={NAME}"),
            *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"),
            *("-addext", f"subjectAltName=DNS:{NAME},DNS:localhost"),
            *("-out", public, "-keyout", private),
        ],
        check=True,
        capture_output=True,
    )
    return public, private


def configuration(port: int, server: int, certificate: tuple[Path, Path]) -> str:
    """Return the documented configuration with this test's ports and certificate."""
    found = BLOCK
    for pattern, here in (
        (r"(?<=listen )443(?= ssl;)", f"127.0.0.1:{port}"),
        (r"(?<=ssl_certificate )\S+(?=;)", str(certificate[0])),
        (r"(?<=ssl_certificate_key )\S+(?=;)", str(certificate[1])),
        (r"(?<=proxy_pass http://127.0.0.1:)8000(?=;)", str(server)),
    ):
        found, count = re.subn(pattern, here, found)
        assert count == 1, pattern
    return found


@pytest.fixture(scope="module")
def server(tmp_path_factory, django_db_setup):
    services.need_program("nginx")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("VTRR_TEST_HOSTS", f"{NAME} localhost")
        with running_server(tmp_path_factory.mktemp("server"), vtrr=VTRR) as server:
            yield server


@pytest.fixture
def proxied(server, tmp_path, certificate):
    """A function that starts nginx in front of the server."""
    with ExitStack() as stack:

        def start(change: Callable[[str], str] = str, server: Any = server) -> Proxy:
            port = claim_port()
            folder = tmp_path / "nginx"
            folder.mkdir()
            block = change(configuration(port, server.port, certificate))
            (folder / "nginx.conf").write_text(AROUND % block)
            log = stack.enter_context((folder / "log").open("w+"))
            process = subprocess.Popen(
                ["nginx", "-e", "stderr", "-p", folder, "-c", folder / "nginx.conf"], stderr=log
            )
            stack.callback(process.wait)
            stack.callback(process.kill)
            until(
                lambda: listens(port) or process.poll() is not None,
                lambda: f"nginx: {(folder / 'log').read_text()}",
            )
            assert process.poll() is None, (folder / "log").read_text()
            return Proxy(port, ssl.create_default_context(cafile=certificate[0]))

        yield start


def listens(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port), timeout=WAIT_TIMEOUT).close()
    except ConnectionRefusedError:
        return False
    return True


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
    text = " ".join(read("reference/http").split())
    name = "/jobs/"
    [line] = re.findall(r"`(proxy_set_header SCRIPT_NAME .+?;)`", text)
    proxy = proxied(lambda block: block.replace("location / {", f"location {name} {{ {line}"))
    run_one(proxy.queue(name.rstrip("/")))
    document = proxy.ask("GET", f"{name}openapi.json").json()
    assert document["servers"] == [{"url": name.rstrip("/")}]
