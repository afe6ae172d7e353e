"""Clients that send slowly, read slowly or send too much: none of them keeps others waiting."""

from __future__ import annotations

import json
import select
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from types import SimpleNamespace

import pytest

from tests.api.server import (
    FOREVER,
    JOB,
    Server,
    received,
    request_head,
    running_server,
)
from tests.races.waiting import until
from vtrr_django.api import request_buffer
from vtrr_django.api.request_buffer import RequestBuffer
from vtrr_django.models import Job

pytestmark = pytest.mark.django_db(transaction=True)

HEAD = b"POST /default/jobs HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
SIGNED = b"x-signature: %s\r\nx-timestamp: 1\r\nx-nonce: nnnnnnnnnnnnnnnnnnnn\r\n" % (b"0" * 64)


def status(answer: bytes) -> int:
    """Return the status of an answer, which is JSON."""
    head, _, body = answer.partition(b"\r\n\r\n")
    assert json.loads(body)["error"], answer
    return int(head.split(b" ", 2)[1])


@contextmanager
def dribbling(clients: list[socket.socket], piece: bytes) -> Iterator[None]:
    """Send ``piece`` on all connections, again and again, whatever is answered."""
    over = threading.Event()

    def dribble() -> None:
        while not over.wait(0.05):
            for client in clients:
                with suppress(OSError):
                    client.sendall(piece)

    thread = threading.Thread(target=dribble)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


@contextmanager
def connected(server: Server, count: int, begin: bytes) -> Iterator[list[socket.socket]]:
    with ExitStack() as stack:
        clients = [stack.enter_context(closing(server.socket())) for _ in range(count)]
        for client in clients:
            client.sendall(begin)
        yield clients


@pytest.fixture(scope="module")
def server(tmp_path_factory, django_db_setup):
    """A server with one thread and no timeouts, so a client that gets the thread blocks it."""
    limits = {"read_timeout": FOREVER, "max_buffered": 2_000_000}
    with running_server(tmp_path_factory.mktemp("server"), "--threads", "1", **limits) as server:
        yield server


INCOMPLETE = {
    "body": HEAD + SIGNED + b"Content-Length: 9999\r\n\r\n",
    "100-continue": HEAD + SIGNED + b"Content-Length: 9999\r\nExpect: 100-continue\r\n\r\n",
    "header": HEAD + b"x-signature: ",
    "request line": b"GE",
}


@pytest.mark.parametrize("part", INCOMPLETE)
def test_an_incomplete_request_does_not_use_a_thread(server, part):
    with connected(server, 3, INCOMPLETE[part]):
        for _ in range(2):
            assert server.signed("GET", "/queues").status == 200


@pytest.mark.extended
def test_a_request_that_arrives_a_byte_at_a_time_times_out(serve):
    server = serve(read_timeout=0.2)
    clients = [server.socket() for _ in INCOMPLETE]
    for client, start in zip(clients, INCOMPLETE.values(), strict=True):
        client.sendall(start)
    with dribbling(clients, b"X"):
        for client in clients:
            assert status(received(client).removeprefix(b"HTTP/1.1 100 Continue\r\n\r\n")) == 408


@pytest.mark.parametrize(
    ("begin", "refusal"),
    [
        (HEAD + b"Content-Length: 99999999999\r\n\r\n", 413),
        (HEAD + b"Transfer-Encoding: chunked\r\n\r\n", 411),
        (HEAD + b"Content-Length: 3\r\nContent-Length: 3\r\n\r\n", 400),
        (b"GET /" + b"x" * 100_000, 431),
    ],
    ids=["too long", "chunked", "twice", "no end"],
)
def test_a_request_that_is_refused_early_does_not_use_a_thread(server, begin, refusal):
    with connected(server, 3, begin) as clients, dribbling(clients, b"x" * 1000):
        assert server.signed("GET", "/queues").status == 200
        assert {status(received(client)) for client in clients} == {refusal}
        assert server.signed("GET", "/queues").status == 200


@pytest.mark.slow
def test_a_client_that_does_not_read_does_not_use_a_thread(serve):
    server = serve("--threads", "1", write_timeout=FOREVER)
    many = b"GET /openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n" * 1000
    with connected(server, 5, b"") as clients:
        for client in clients:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            client.setblocking(False)
        # They ask for ever more, until nobody listens to them.
        for _ in range(3):
            for client in clients:
                with suppress(BlockingIOError):
                    while True:
                        client.sendall(many)
            for _ in range(10):
                assert server.signed("GET", "/queues").status == 200


def test_large_requests_are_dropped_when_the_buffer_is_full(server):
    large = HEAD + SIGNED + b"Content-Length: 16000000\r\n\r\n" + b"x" * 900_000
    with connected(server, 3, large) as clients:
        until(lambda: bool(select.select(clients, [], [], 0)[0]), "one to be given up")
        [given_up] = select.select(clients, [], [], 0)[0]
        assert status(received(given_up)) == 503
        assert server.signed("POST", "/default/jobs", JOB).status == 201
    assert Job.objects.count() == 1


def test_requests_may_come_together_and_in_pieces(server):
    raw = b"".join(
        request_head("/default/jobs", JOB, Connection=value) + JOB
        for value in ("keep-alive", "keep-alive", "close")
    )
    with closing(server.socket()) as client:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for start in range(0, len(raw), 97):
            client.sendall(raw[start : start + 97])
        assert received(client).count(b"HTTP/1.1 201 Created") == 3
    assert server.send(raw).count(b"HTTP/1.1 401") == 3  # the same at once; nonces count once


def test_a_truncated_request_is_a_400(server):
    with connected(server, 1, HEAD + b"Content-Length: 9\r\n\r\nx") as [client]:
        client.shutdown(socket.SHUT_WR)
        assert status(received(client)) == 400


# -- the rules by themselves -------------------------------------------------------


def test_a_request_is_complete_with_its_last_byte():
    raw = HEAD + b"content-LENGTH:  3 \r\n\r\nabc"
    incoming = RequestBuffer()
    assert not incoming.started
    for at in range(len(raw)):
        assert not incoming.complete
        incoming.feed(raw[at : at + 1])
    assert incoming.complete
    assert incoming.includes_body
    assert (incoming.take(), len(incoming)) == ((raw[:-3], b"abc"), 0)
    assert not incoming.complete


@pytest.mark.parametrize(
    "framing",
    [
        b"Content-Length: 3\r\nContent-Length: 3",
        b"Content-Length: -3",
        b"Content-Length: x",
        b"Content-Length : 3",
        b"Content-Length: 3, 3",
        b"Content-Length: " + b"9" * 19,
        b"Content-Length: %d" % (16 * 2**20 + 1),
        b"Transfer-Encoding: chunked",
        b"Transfer-Encoding: chunked\r\nContent-Length: 3",
    ],
)
def test_a_body_with_an_invalid_length_is_not_awaited(framing):
    incoming = RequestBuffer()
    incoming.feed(HEAD + framing + b"\r\nExpect: 100-continue\r\n\r\n")
    assert incoming.complete
    assert not incoming.includes_body
    assert not incoming.expects_continue


def test_100_continue_is_sent_only_once():
    incoming = RequestBuffer()
    incoming.feed(HEAD + b"Expect: 100-Continue\r\nContent-Length: 3\r\n\r\n")
    assert incoming.expects_continue
    incoming.feed(b"abc")
    assert incoming.take() == (HEAD + b"Content-Length: 3\r\n\r\n", b"abc")


def test_new_bytes_do_not_restart_the_timeout(monkeypatch):
    now = 100.0
    monkeypatch.setattr(request_buffer, "time", SimpleNamespace(monotonic=lambda: now))
    incoming = RequestBuffer()
    assert incoming.deadline(30) == now + 30
    assert incoming.deadline(2) == now + 2
    now = 110.0
    incoming.feed(HEAD)
    assert incoming.deadline(30) == now + request_buffer.READ_TIMEOUT
    now = 120.0
    incoming.feed(b"Content-Length: %d\r\n\r\n" % (10 * request_buffer.MIN_BYTES_PER_SECOND))
    assert incoming.deadline(30) == 110 + request_buffer.READ_TIMEOUT + 10
