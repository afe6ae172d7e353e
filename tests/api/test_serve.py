"""``vtrr_serve``: a real process, real sockets, and clients of all kinds."""

import errno
import json
import os
import signal
import socket
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest

from tests.api.api_client import Api
from tests.api.instrumentation import CRASHING_WORKER, LIMITS
from tests.api.server import (
    FOREVER,
    JOB,
    JSON,
    VTRR,
    PendingRequest,
    ask,
    running_server,
)
from tests.api.signing import SECRET, encoded, headers
from tests.management.manage import call
from tests.management.output import error_of, numbers
from tests.ports import claim_port
from tests.races.waiting import until
from vtrr_django.models import Job

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True)]

LARGEST = 16 * 2**20


@pytest.fixture(scope="module")
def server(tmp_path_factory, django_db_setup):
    """A server with a secret and two worker processes."""
    vtrr = {"SECRET": SECRET, "QUEUES": {"default": {}, "large": {"MAX_PAYLOAD_BYTES": LARGEST}}}
    folder = tmp_path_factory.mktemp("server")
    with running_server(folder, "--workers", "2", vtrr=vtrr) as server:
        yield server


# -- serving -----------------------------------------------------------------------


def test_it_serves_the_api_and_the_dashboard(server):
    assert server.host == "127.0.0.1"
    page = server.ask("GET", "/")
    assert (page.status, page.headers["Content-Type"]) == (200, "text/html; charset=utf-8")
    assert server.ask("GET", "/openapi.json").body["openapi"].startswith("3.1")
    assert server.ask("GET", "/queues").status == 401
    assert server.signed("GET", "/queues").status == 200
    assert server.signed("POST", "/default/jobs", JOB).status == 201
    assert Job.objects.get().partition_key == "acme"


def test_a_captured_request_works_once_whichever_process_gets_it(server):
    told = headers("POST", "/default/jobs", body=JOB) | JSON
    answers = [server.ask("POST", "/default/jobs", JOB, told) for _ in range(10)]
    assert sorted(one.status for one in answers) == [201] + [401] * 9
    assert Job.objects.count() == 1


def test_a_connection_serves_many_requests(server):
    with closing(server.connection()) as connection:
        for method, path, status in [
            ("HEAD", "/openapi.json", 200),
            ("GET", "/openapi.json", 200),
            ("DELETE", "/queues", 401),
            ("DELETE", "/openapi.json", 405),
            ("POST", "/default/jobs", 401),
            ("GET", "/nothing/here", 404),
            ("GET", "/openapi.json", 200),
        ]:
            body = JOB if method == "POST" else None
            assert ask(connection, method, path, body, JSON).status == status
            assert connection.sock is not None, "the server closed the connection"


def test_allow_loopback_only_accepts_direct_loopback_requests(serve):
    server = serve("--workers", "2", vtrr={"ALLOW_LOOPBACK": True})
    for _ in range(4):  # whichever process gets it
        assert server.ask("POST", "/default/jobs", JOB, JSON).status == 201
    assert server.ask("GET", "/queues", None, {"X-Forwarded-For": "192.0.2.1"}).status == 401
    assert server.ask("GET", "/queues", None, {"Host": "jobs.example"}).status == 401
    assert b" 401 " in server.send(b"GET /queues HTTP/1.0\r\nHost: localhost\r\n\r\n")


@pytest.mark.slow
def test_it_listens_on_ipv6(serve):
    server = serve("--host", "::1", vtrr={"ALLOW_LOOPBACK": True})
    assert server.address == f"http://[::1]:{server.port}"
    assert server.ask("GET", "/queues").status == 200


# -- what comes in -----------------------------------------------------------------


def test_the_largest_body_gets_through(server):
    body = b'{"task": "t", "args": ["' + b"x" * (LARGEST - 27) + b'"]}'
    assert len(body) == LARGEST
    assert server.signed("POST", "/large/jobs", body).status == 201


def test_request_targets_that_are_not_paths_get_json_errors(server):
    for first, status in [
        (b"OPTIONS *", b"400"),
        (b"CONNECT 127.0.0.1:%d" % server.port, b"400"),
        (b"GET http://127.0.0.1:%d/nothing" % server.port, b"404"),
    ]:
        raw = first + b" HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        head, _, body = server.send(raw).partition(b"\r\n\r\n")
        assert head[:12] == b"HTTP/1.1 " + status, first
        assert json.loads(body)["error"], first


def test_an_address_outside_the_path_that_a_proxy_names_is_refused(server):
    tracebacks = server.process.err.count("Traceback")
    for name, path in [("/x", "/default/stats"), ("/jobs", "//jobs/default/stats")]:
        answer = server.ask("GET", path, None, {"SCRIPT_NAME": name})
        assert (answer.status, list(answer.body)) == (400, ["error"])
        assert name in answer.body["error"]
    assert server.ask("GET", "/x/openapi.json", None, {"SCRIPT_NAME": "/x"}).status == 200
    assert server.process.err.count("Traceback") == tracebacks


def test_script_name_cannot_change_the_signed_path(server):
    prefix = {"SCRIPT_NAME": "/default"}
    for signed, status in [("/queues", 401), ("/default/queues", 200)]:
        told = headers("GET", signed)
        assert server.ask("GET", "/default/queues", None, told | prefix).status == status


def test_invalid_http_is_refused(server):
    for raw in (
        b"\x00\x01\x02\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET /\x00 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
        b"GET / HTTP/1.1\r\nContent-Length: x\r\n\r\n",
        b"GET / HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
        b"POST / HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: xchunked\r\n\r\n",
        b"GET /" + b"x" * 10_000 + b" HTTP/1.1\r\n\r\n",
        b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * 200 + b"\r\n",
        b"GET / HTTP/1.1\r\na: " + b"b" * 20_000 + b"\r\n\r\n",
    ):
        head, _, body = server.send(raw).partition(b"\r\n\r\n")
        assert head[:10] == b"HTTP/1.1 4" or head[:12] == b"HTTP/1.1 501", raw
        assert b"Content-Type: application/json" in head.split(b"\r\n"), raw
        assert json.loads(body)["error"], raw
    assert server.signed("GET", "/queues").status == 200


def test_an_unexpected_exception_is_logged_but_not_sent(server):
    answer = server.signed("POST", "/default/claim", encoded({"worker_id": CRASHING_WORKER}))
    assert (answer.status, list(answer.body)) == (500, ["error"])
    assert "ZeroDivisionError" not in answer.body["error"]
    assert "ZeroDivisionError: a bug" in server.process.err


# -- long polls --------------------------------------------------------------------


def test_long_polls_get_later_jobs_and_leave_half_of_the_threads_free(serve):
    server = serve("--threads", "4", max_wait=FOREVER)
    polls = [server.long_poll() for _ in range(2)]
    extra = server.signed("POST", "/default/claim", encoded({"worker_id": "w", "wait": 20}))
    assert extra.body == {"jobs": [], "retry_after": 2}
    ids = [server.signed("POST", "/default/jobs", JOB).body["ids"][0] for _ in polls]
    assert {job["id"] for poll in polls for job in poll.response()[1]["jobs"]} == set(ids)

    # A long poll also ends when the client closes its side of the connection.
    poll = server.long_poll()
    poll.socket.shutdown(socket.SHUT_WR)
    assert poll.response() == (200, {"jobs": []})


# -- shutdown ----------------------------------------------------------------------


def terminate(process):
    process.signal(signal.SIGTERM)


def interrupt(process):
    """Press Ctrl-C, which signals the whole process group."""
    os.killpg(process.pid, signal.SIGINT)


NO_TIMEOUTS = dict.fromkeys(
    ["max_wait", "read_timeout", "idle_timeout", "shutdown_timeout"], FOREVER
)


@pytest.mark.parametrize("stop", [terminate, pytest.param(interrupt, marks=pytest.mark.slow)])
def test_shutdown_finishes_requests_ends_long_polls_and_closes_idle_connections(serve, stop):
    server = serve("--workers", "2", **NO_TIMEOUTS)
    silent, request = server.socket(), PendingRequest(server)
    polls = [server.long_poll() for _ in range(2)]
    with closing(server.connection()) as idle:
        assert ask(idle, "GET", "/openapi.json").status == 200
        stop(server.process)
        assert [poll.response() for poll in polls] == [(200, {"jobs": []})] * 2
        until(server.refuses_connections, "the server to stop listening")
        assert idle.sock.recv(1) == silent.recv(1) == b""
    assert server.process.running
    request.send_body()
    assert request.response()[0] == 201
    ended = server.process.end()
    assert (ended.status, ended.err) == (0, "")
    assert Job.objects.count() == 1


@pytest.mark.slow
def test_a_second_ctrl_c_does_not_wait(serve):
    server = serve(**NO_TIMEOUTS)
    PendingRequest(server)
    interrupt(server.process)
    until(server.refuses_connections, "the server to stop listening")
    interrupt(server.process)
    assert server.process.end().status == 0
    assert not Job.objects.exists()


@pytest.mark.slow
def test_a_worker_that_dies_is_replaced(serve):
    server = serve()
    [worker] = server.worker_pids()
    os.kill(worker, signal.SIGKILL)
    until(lambda: server.worker_pids() not in ([], [worker]), "another worker")
    assert server.signed("GET", "/queues").status == 200
    assert server.process.out.count(server.address) == 1


@pytest.mark.slow
def test_a_worker_that_was_just_forked_does_not_miss_the_signal(serve):
    server = serve("--workers", "2", hold_second_fork=True)
    until(lambda: len(server.worker_pids()) == 2, "the second worker to be forked")
    terminate(server.process)
    until(lambda: len(server.worker_pids()) == 1, "the first worker to exit")
    (server.folder / "resume").touch()
    ended = server.process.end()
    assert (ended.status, ended.err) == (0, "")
    assert (server.folder / "exited").exists(), "The worker was killed."


@pytest.mark.slow
def test_workers_of_a_killed_server_end_long_polls_and_shut_down(serve):
    port = str(claim_port())
    server = serve("--workers", "2", "--port", port, max_wait=FOREVER, read_timeout=FOREVER)
    poll, request = server.long_poll(), PendingRequest(server)
    until(lambda: len(server.worker_pids()) == 2, "both workers")
    workers = server.worker_pids()
    with closing(server.connection()) as idle:
        assert ask(idle, "GET", "/openapi.json").status == 200
        server.process.signal(signal.SIGKILL)
        until(server.refuses_connections, "the workers to stop listening")
        assert serve("--port", port).signed("GET", "/queues").status == 200
        assert poll.response() == (200, {"jobs": []})
        assert idle.sock.recv(1) == b""
    request.send_body()
    assert request.response()[0] == 201
    until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in workers), "the workers to exit")


# -- refusing to start -------------------------------------------------------------


@pytest.fixture
def started(monkeypatch):
    """Stop the command from starting gunicorn in the test process, and record its addresses."""
    addresses = []
    monkeypatch.setattr(
        "gunicorn.arbiter.Arbiter.__init__", lambda _, app: addresses.extend(app.cfg.bind)
    )
    monkeypatch.setattr("gunicorn.arbiter.Arbiter.run", lambda _: None)
    return addresses


@pytest.fixture
def no_resolver(monkeypatch, started):
    """Make every host unknown, so that the command binds no socket."""

    def getaddrinfo(host, *args):
        host.encode("idna")
        raise socket.gaierror(socket.EAI_NONAME, "unknown host")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "192.0.2.1", "jobs.example", ""])  # noqa: S104
def test_only_a_server_with_a_secret_tries_to_listen_beyond_loopback(settings, no_resolver, host):
    settings.VTRR, settings.DEBUG = {"ALLOW_LOOPBACK": True}, True
    assert "SECRET" in error_of("vtrr_serve", "--host", host)
    settings.VTRR = VTRR
    assert "unknown host" in error_of("vtrr_serve", "--host", host)


def test_without_a_secret_it_only_starts_with_debug(site, settings, started, machine):
    machine.clear()
    settings.VTRR = {}
    error = error_of("vtrr_serve", "--port=0")
    assert "SECRET" in error
    assert "ALLOW_LOOPBACK" in error
    assert (started, Api("default").get("stats").status) == ([], 401)
    settings.DEBUG = True
    call("vtrr_serve", "--port=0")
    assert (started, Api("default").get("stats").status) == (["127.0.0.1:0"], 200)


def test_without_gunicorn_it_names_what_to_install(monkeypatch, no_resolver):
    monkeypatch.delitem(sys.modules, "vtrr_django.api.server", raising=False)
    for name in [name for name in sys.modules if name.partition(".")[0] == "gunicorn"]:
        monkeypatch.setitem(sys.modules, name, None)
    assert "vtrr-django[server]" in error_of("vtrr_serve")


def test_an_old_pydantic_names_what_to_install(monkeypatch, no_resolver):
    monkeypatch.setattr("pydantic.VERSION", "1.10.22")
    assert "vtrr-django[server]" in error_of("vtrr_serve")


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("--port", "-1"),
        ("--port", "65536"),
        ("--workers", "0"),
        ("--threads", "0"),
        ("--threads", "257"),
        pytest.param("--host", "é" * 300, id="host"),
    ],
)
def test_invalid_options_are_refused(settings, no_resolver, option, value):
    settings.VTRR = VTRR
    error = error_of("vtrr_serve", option, value)
    assert option in error
    assert "unknown host" not in error


def test_a_port_in_use_is_retried_and_then_reported(settings, monkeypatch, started):
    settings.VTRR = VTRR
    port = claim_port()
    with socket.create_server(("127.0.0.1", port)) as holder:
        with monkeypatch.context() as patch:
            patch.setattr(LIMITS["bind_timeout"], 0)
            error = error_of("vtrr_serve", f"--port={port}")
        assert port in numbers(error)
        assert os.strerror(errno.EADDRINUSE) in error
        monkeypatch.setattr(time, "sleep", lambda seconds: holder.close())
        call("vtrr_serve", f"--port={port}")
        assert (holder.fileno(), started) == (-1, [f"127.0.0.1:{port}"])
