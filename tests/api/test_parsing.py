"""Reading and parsing request bodies."""

import io
import json
import sys

import pytest
from django.core.handlers.wsgi import WSGIRequest
from django.test import Client, RequestFactory
from django.urls import resolve

from tests.api.signing import SECRET, basic, send
from tests.management.output import numbers

MIB = 2**20

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("echoes")]


# -- length ------------------------------------------------------------------------


def wsgi(stream, **meta):
    """Return an authenticated POST request that reads its body from a stream."""
    environ = RequestFactory().generic("POST", "/echo", headers=basic()).environ
    return WSGIRequest(environ | {"wsgi.input": stream, "CONTENT_TYPE": "application/json"} | meta)


def echo(request):
    return resolve("/echo").func(request)


class Untouchable(io.RawIOBase):
    def read(self, size: int = -1) -> bytes:
        raise AssertionError("the body was read")


@pytest.mark.parametrize(
    ("meta", "status"),
    [
        ({}, 411),
        ({"CONTENT_LENGTH": ""}, 411),
        ({"CONTENT_LENGTH": "-1"}, 411),
        ({"CONTENT_LENGTH": "x"}, 411),
        ({"CONTENT_LENGTH": "1e3"}, 411),
        ({"CONTENT_LENGTH": "٣"}, 411),
        ({"CONTENT_LENGTH": "9" * 5000}, 411),
        ({"HTTP_TRANSFER_ENCODING": "chunked"}, 411),
        ({"HTTP_TRANSFER_ENCODING": "chunked", "CONTENT_LENGTH": "3"}, 411),
        ({"CONTENT_LENGTH": str(16 * MIB + 1)}, 413),
        ({"CONTENT_LENGTH": "9" * 18}, 413),
    ],
)
def test_an_invalid_length_is_refused_before_the_body_is_read(meta, status):
    assert echo(wsgi(Untouchable(), **meta)).status_code == status


def test_an_unread_body_is_told_the_default_limit_first():
    response = echo(wsgi(Untouchable(), CONTENT_LENGTH="100000000"))
    assert numbers(json.loads(response.content)["error"]) == [10**8, 4 * MIB, 16 * MIB]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("max_payload", "limit"), [(100, 4 * MIB), (2 * MIB, 7 * MIB), (10**7, 16 * MIB)]
)
def test_the_size_limit_depends_on_the_queue(settings, signed, max_payload, limit):
    assert limit > settings.DATA_UPLOAD_MAX_MEMORY_SIZE
    queues = {"default": {}, "mails": {"MAX_PAYLOAD_BYTES": max_payload}}
    settings.VTRR = {"SECRET": SECRET, "QUEUES": queues}
    assert signed.post("/mails/named", b"{}".ljust(limit)).status_code == 200
    # This is not JSON, so parsing it first would give a 400.
    response = signed.post("/mails/named", b"x" * (limit + 1))
    assert response.status_code == 413
    assert limit in numbers(response.json()["error"])


def test_the_default_size_limit_is_checked_after_authentication(signed):
    body = b"{}".ljust(4 * MIB + 1)
    for path in ("/echo", "/default/named"):
        assert signed.post(path, body).status_code == 413
    assert send(Client(), "POST", "/default/named", body).status_code == 401


class Dribble(io.RawIOBase):
    """A connection on which one byte comes at a time, and then nothing."""

    def __init__(self, body: bytes) -> None:
        self.left = body

    def read(self, size: int = -1) -> bytes:
        byte, self.left = self.left[:1], self.left[1:]
        return byte


@pytest.mark.parametrize(("length", "status"), [("7", 200), ("9", 400)])
def test_a_body_may_arrive_in_pieces_but_must_be_complete(length, status):
    assert echo(wsgi(Dribble(b'{"a":1}'), CONTENT_LENGTH=length)).status_code == status


def test_a_client_that_hangs_up_is_refused():
    class Broken(io.RawIOBase):
        def read(self, size: int = -1) -> bytes:
            raise ConnectionResetError

    assert echo(wsgi(Broken(), CONTENT_LENGTH="9")).status_code == 400


def test_middleware_may_read_the_body_but_not_consume_the_stream():
    cached, consumed = (wsgi(io.BytesIO(b"{}"), CONTENT_LENGTH="2") for _ in range(2))
    assert cached.body == consumed.read() == b"{}"
    assert (echo(cached).status_code, echo(consumed).status_code) == (200, 400)


@pytest.mark.parametrize("method", ["GET", "DELETE", "HEAD"])
def test_a_body_where_none_is_expected_is_refused(signed, method):
    assert signed.request(method, "/jobs/x", b"{}").status_code in {400, 405}
    assert signed.request(method, "/jobs/x").status_code == 200


# -- what it is --------------------------------------------------------------------


def test_a_compressed_body_is_refused(signed):
    for coding, status in {"gzip": 415, "br": 415, "identity": 200}.items():
        answered = signed.request("POST", "/echo", b"{}", more={"Content-Encoding": coding})
        assert answered.status_code == status, coding


@pytest.mark.parametrize(
    "kind",
    [
        "",
        "text/plain",
        "application/json-seq",
        "application/json; charset=latin-1",
        "é",
    ],
)
def test_other_content_types_are_refused(signed, kind):
    answered = signed.request("POST", "/echo", b"{}", more={"Content-Type": kind})
    assert answered.status_code == 415
    assert "application/json" in answered.json()["error"]


@pytest.mark.parametrize(
    "kind",
    [
        "application/json",
        "Application/JSON",
        "application/json; charset=UTF-8",
        "application/json;",
    ],
)
def test_json_content_types_are_accepted(signed, kind):
    answered = signed.request("POST", "/echo", b'{"a": "\xc3\xa9"}', more={"Content-Type": kind})
    assert answered.json()["body"] == {"a": "é"}


BAD: dict[str, bytes] = {
    "spaces": b"  ",
    "cut off": b'{"a": [1,',
    "a list": b"[]",
    "null": b"null",
    "NaN": b'{"x": NaN}',
    "Infinity": b'{"x": Infinity}',
    "a large number": b'{"x": 1e999}',
    "a large number, written out": b'{"x": ' + b"9" * 400 + b".0}",
    "a long integer": b'{"x": ' + b"9" * 5000 + b"}",
    "a very long integer": b'{"x": -' + b"9" * 1_000_000 + b"}",
    "brackets": b"[" * 40_000,
    "braces": b'{"a":' * 20_000,
    "a key twice": b'{"a": {"b": 1, "b": 1}}',
    "UTF-16": '{"x": "é"}'.encode("utf-16"),
    "UTF-16, big-endian": '{"x": 1}'.encode("utf-16-be"),
    "Latin-1": '{"x": "é"}'.encode("latin-1"),
    "a byte order mark": b"\xef\xbb\xbf{}",
    "an overlong encoding": b'{"x": "\xc0\xaf"}',
    "an encoded surrogate": b'{"x": "\xed\xa0\x80"}',
    "a NUL": b'{"x": "\x00"}',
}


@pytest.mark.parametrize("raw", BAD.values(), ids=list(BAD))
def test_a_body_that_is_not_a_json_object_is_refused(signed, raw):
    answered = signed.request("POST", "/echo", raw)
    assert answered.status_code == 400
    assert answered.json()["error"]
    assert len(answered.content) < 400


@pytest.mark.parametrize(
    "body",
    [
        {},
        {"": 0},
        {"a": [1.5e300, -0.0, 10**400, True, None, "\u0000😀"]},
        {"deep": json.loads("[" * 100 + "]" * 100)},
    ],
)
def test_valid_json_is_unchanged(signed, body):
    assert repr(signed.post("/echo", body).json()["body"]) == repr(body)


@pytest.mark.parametrize("limit", [4300, 0, 10_000])
def test_the_digits_of_a_number_are_limited_whatever_python_allows(signed, limit):
    before = sys.get_int_max_str_digits()
    sys.set_int_max_str_digits(limit)
    try:
        for digits, status in [(4300, 200), (4301, 400)]:
            assert signed.post("/echo", b'{"x": -%s}' % (b"9" * digits)).status_code == status
    finally:
        sys.set_int_max_str_digits(before)
