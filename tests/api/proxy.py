"""A real nginx with TLS, and with the configuration from docs/reference/http.md."""

from __future__ import annotations

import re
import socket
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import httpx

from tests import services
from tests.api.server import JSON
from tests.api.signing import SECRET, headers
from tests.docs.pages import read
from tests.ports import claim_port
from tests.races.waiting import WAIT_TIMEOUT, until
from vtrr_django.client import RemoteQueue

[BLOCK] = re.findall(r"```nginx\n(.*?)```", read("reference/http"), re.DOTALL)
[NAME] = re.findall(r"server_name (\S+);", BLOCK)
[PREFIX_LINE] = re.findall(r"`(proxy_set_header SCRIPT_NAME .+?;)`", read("reference/http"))
PREFIX = "/jobs"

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


@contextmanager
def running_proxy(
    folder: Path, server_port: int, change: Callable[[str], str] = str
) -> Iterator[Proxy]:
    """Run nginx in front of a server. ``change`` edits the documented configuration."""
    for program in ("nginx", "openssl"):
        services.need_program(program)
    port, certificate = claim_port(), _create_certificate(folder)
    block = change(_configuration(port, server_port, certificate))
    (folder / "nginx.conf").write_text(AROUND % block)
    command = ["nginx", "-e", "stderr", "-p", str(folder), "-c", str(folder / "nginx.conf")]
    with (folder / "log").open("w") as log, subprocess.Popen(command, stderr=log) as process:
        try:
            until(
                lambda: _listens(port) or process.poll() is not None,
                lambda: f"nginx: {(folder / 'log').read_text()}",
            )
            assert process.poll() is None, (folder / "log").read_text()
            yield Proxy(port, ssl.create_default_context(cafile=certificate[0]))
        finally:
            process.kill()


def with_prefix(block: str) -> str:
    """Serve the API below ``PREFIX``, as the docs describe."""
    return block.replace("location / {", f"location {PREFIX}/ {{ {PREFIX_LINE}")


def _create_certificate(folder: Path) -> tuple[Path, Path]:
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


def _configuration(port: int, server: int, certificate: tuple[Path, Path]) -> str:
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


def _listens(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port), timeout=WAIT_TIMEOUT).close()
    except ConnectionRefusedError:
        return False
    return True
