"""A real ``vtrr_serve`` process, and ways to send requests to it."""

import http.client
import json
import re
import select
import socket
import uuid
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from urllib.parse import quote, urlsplit

from tests import launcher, services
from tests.api.api_client import Answer
from tests.api.signing import SECRET, encoded, headers
from tests.races.waiting import WAIT_TIMEOUT, until

VTRR = {"SECRET": SECRET, "QUEUES": {"default": {}}}
JSON = {"Content-Type": "application/json"}
JOB = encoded({"task": "t", "partition_key": "acme"})

# A timeout in seconds that no test outlasts. A server that wrongly waits for it fails the test.
FOREVER = 3600


@contextmanager
def running_server(folder, *arguments, vtrr=VTRR, **instrumentation):
    """Run a server. See tests.api.instrumentation for the keyword arguments."""
    env = {
        "DJANGO_SETTINGS_MODULE": "tests.management.settings",
        "VTRR_TEST_SETTINGS": json.dumps(vtrr),
        "VTRR_TEST_EXTRA_APP": "tests.api.instrumentation.Instrumentation",
        "VTRR_TEST_INSTRUMENTATION": json.dumps({"folder": str(folder), **instrumentation}),
    }
    command = ("-W", "error", "manage.py", "vtrr_serve", "--port", "0", *arguments)
    with (
        launcher.start(*command, env=env) as process,
        ExitStack() as sockets,
    ):
        yield Server(process, folder, sockets)


def announced_url(process):
    """Wait until a server prints its URL, and return it."""
    until(lambda: re.search("http.*\n", process.out) or not process.running, "the server to start")
    match = re.search(r"http://\S+:[0-9]+", process.out)
    assert match, process.err
    return match[0]


@contextmanager
def closed_port():
    """Reserve a local port that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


class Server:
    def __init__(self, process, folder, sockets):
        self.process, self.folder, self._sockets = process, folder, sockets
        self.address = announced_url(process)
        parts = urlsplit(self.address)
        self.host, self.port = parts.hostname, parts.port

    def socket(self):
        client = socket.create_connection((self.host, self.port), timeout=WAIT_TIMEOUT)
        return self._sockets.enter_context(client)

    def connection(self):
        return http.client.HTTPConnection(self.host, self.port, timeout=WAIT_TIMEOUT)

    def ask(self, method, path, body=None, headers=None):
        with closing(self.connection()) as connection:
            return ask(connection, method, path, body, headers)

    def signed(self, method, path, body=b""):
        signature = headers(method, path, body=body)
        return self.ask(method, quote(path), body or None, signature | (JSON if body else {}))

    def send(self, raw):
        """Send bytes and return everything the server sends until it closes the connection."""
        with self.socket() as client:
            client.sendall(raw)
            return received(client)

    def recorded(self, name):
        """Return the lines that the instrumentation has written to a file."""
        path = self.folder / name
        return path.read_text().splitlines() if path.exists() else []

    def worker_pids(self):
        services.need_proc()
        pid = self.process.pid
        return [int(one) for one in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]

    def refuses_connections(self):
        try:
            self.socket().close()
        except ConnectionError as error:  # A listener that is just closing resets instead.
            return isinstance(error, ConnectionRefusedError)
        return False

    def wait_for_polling(self, worker_id, answered):
        """Wait until a claim has checked the queue repeatedly, or has been answered."""
        until(
            lambda: answered() or self.recorded("leases").count(worker_id) >= 3, "a claim to wait"
        )

    def long_poll(self):
        """Send a claim and return it once it is waiting. The server needs max_wait=FOREVER."""
        worker_id = uuid.uuid4().hex
        body = encoded({"worker_id": worker_id, "wait": FOREVER})
        claim = PendingRequest(self, "/default/claim", body)
        claim.send_body()
        self.wait_for_polling(worker_id, claim.has_response)
        assert not claim.has_response(), f"The claim did not wait: {claim.response()}"
        return claim


class PendingRequest:
    """A signed POST request whose headers the server has read."""

    def __init__(self, server, path="/default/jobs", body=JOB):
        self.socket, self._body = server.socket(), body
        self.socket.sendall(request_head(path, body, Expect="100-continue"))
        assert self.socket.recv(100) == b"HTTP/1.1 100 Continue\r\n\r\n"

    def send_body(self):
        self.socket.sendall(self._body)

    def has_response(self):
        return bool(select.select([self.socket], [], [], 0)[0])

    def response(self):
        """Return the status and the JSON body, and close the connection."""
        with self.socket, http.client.HTTPResponse(self.socket) as response:
            response.begin()
            return response.status, json.loads(response.read())


def request_head(path, body, **extra):
    fields = headers("POST", path, body=body) | JSON | extra
    fields |= {"Host": "localhost", "Content-Length": len(body)}
    lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    return f"POST {path} HTTP/1.1\r\n{lines}\r\n".encode()


def ask(connection, method, path, body=None, headers=None):
    connection.request(method, path, body, dict(headers or {}))
    response = connection.getresponse()
    raw = response.read()
    is_json = response.headers["Content-Type"] == "application/json" and raw
    return Answer(response.status, json.loads(raw) if is_json else raw, response.headers)


def received(client):
    return b"".join(iter(lambda: client.recv(65536), b""))
