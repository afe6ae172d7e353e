"""Authentication. A refused request reveals nothing."""

from __future__ import annotations

import base64
import time
from typing import Any
from unittest.mock import Mock

import pytest
from django.test import Client

from tests.api.signing import SECRET, SignedClient, basic, encoded, headers, send, staff
from vtrr_django.domain.http import signature
from vtrr_django.models import Nonce

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("echoes")]

BODY = {"a": [1, "é"]}

LOCAL = {"REMOTE_ADDR": "127.0.0.1", "HTTP_HOST": "localhost:8000"}


def refused(response: Any) -> bool:
    """Return whether it is the one answer for all that are refused."""
    told = (response.status_code, list(response.json()), response.headers["WWW-Authenticate"])
    return told == (401, ["error"], "VTRR")


# -- signatures --------------------------------------------------------------------


@pytest.mark.parametrize("job_id", ["a/b", "100%", "%2F", "what?x=1&y", "a%2Fb/%", "~!@#$^*()"])
def test_the_signature_covers_the_decoded_path(signed, job_id):
    assert signed.get(f"/jobs/{job_id}").json() == {"user": "vtrr", "query": {}, "id": job_id}


def test_the_signature_covers_the_script_name(echoes):
    client = Client(SCRIPT_NAME="/vtrr", HTTP_HOST="localhost")
    good = headers("POST", "/vtrr/echo", body=encoded(BODY))
    assert send(client, "POST", "/echo", encoded(BODY), headers=good).status_code == 200
    without = headers("POST", "/echo", body=encoded(BODY))
    assert refused(send(client, "POST", "/echo", encoded(BODY), headers=without))


@pytest.mark.parametrize("secret", ["old", "new"])
def test_two_secrets_may_be_active(echoes, secret):
    echoes.VTRR = {"SECRET": ["new", "old"]}
    assert SignedClient(secret).post("/echo").status_code == 200
    assert refused(SignedClient("older").post("/echo"))
    assert send(Client(), "GET", "/who", headers=basic(password=secret.encode())).json()["user"]


def test_a_captured_request_works_once():
    captured = headers("POST", "/default/named", body=b"{}")
    moved = headers("POST", "/default/named", body=b"{}")
    client = Client()

    def replay(method: str, path: str, body: bytes = b"{}", query: str = "") -> Any:
        return send(client, method, path, body, query=query, headers=captured)

    assert refused(replay("POST", "/mails/named"))
    assert refused(replay("PATCH", "/default/named"))
    assert refused(replay("POST", "/default/named", b"{} "))
    assert refused(replay("POST", "/default/named", query="n=1"))
    assert replay("POST", "/default/named").status_code == 200
    assert refused(replay("POST", "/default/named"))
    # What was refused has used nothing up.
    assert send(client, "POST", "/default/named", b"{}", headers=moved).status_code == 200


def test_another_verb_needs_another_signature():
    captured = headers("GET", "/jobs/x")
    assert refused(send(Client(), "DELETE", "/jobs/x", headers=captured))
    assert send(Client(), "HEAD", "/jobs/x", headers=captured).status_code == 401
    assert send(Client(), "GET", "/jobs/x", headers=captured).status_code == 200


@pytest.mark.parametrize(
    ("drift", "status"), [(-299, 200), (299, 200), (-302, 401), (302, 401), (-(10**11), 401)]
)
def test_clocks_may_differ_by_five_minutes(monkeypatch, drift, status):
    now = time.time()
    monkeypatch.setattr(time, "time", lambda: now)
    told = headers("POST", "/echo", body=b"{}", timestamp=str(int(now) + drift))
    response = send(Client(), "POST", "/echo", b"{}", headers=told)
    assert response.status_code == status
    assert status == 200 or refused(response)


@pytest.mark.parametrize(
    "timestamp", ["", "x", "1e9", "-1", " 1", "١٢٣", "1.5", "99999999999999999999", "0x10"]
)
def test_a_timestamp_is_a_number(timestamp):
    told = headers("POST", "/echo", body=b"{}", timestamp=timestamp)
    assert refused(send(Client(), "POST", "/echo", b"{}", headers=told))


@pytest.mark.parametrize("nonce", ["", "short", "n" * 65, "é" * 20, "a b" * 8, "n" * 5000])
def test_a_nonce_is_16_to_64_characters(nonce):
    told = headers("POST", "/echo", body=b"{}", nonce=nonce)
    assert refused(send(Client(), "POST", "/echo", b"{}", headers=told))
    assert not Nonce.objects.exists()


def test_a_wrong_signature_overrides_other_credentials():
    client = staff("view_queuestate")
    assert client.get("/who").status_code == 200
    told = headers("GET", "/who", secret="wrong")
    assert refused(client.get("/who", headers=told))
    assert refused(client.get("/who", headers=told | basic()))


# -- the secret as a password ------------------------------------------------------


def test_the_secret_is_a_password():
    for method in ("GET", "HEAD"):
        assert send(Client(), method, "/who", headers=basic()).status_code == 200
    assert send(Client(), "POST", "/echo", b"{}", headers=basic()).json()["user"] == "vtrr"
    lower = {"Authorization": basic()["Authorization"].replace("Basic", "bASIC")}
    assert send(Client(), "GET", "/who", headers=lower).status_code == 200


@pytest.mark.parametrize("user", [b"admin", b"", "é".encode()])
def test_basic_authentication_ignores_the_username(user):
    assert send(Client(), "POST", "/echo", b"{}", headers=basic(user)).json()["user"] == "vtrr"


def test_a_secret_may_hold_a_colon_and_accents(echoes):
    echoes.VTRR = {"SECRET": "a:b:é"}
    password = "a:b:é".encode()
    assert send(Client(), "GET", "/who", headers=basic(password=password)).status_code == 200
    assert SignedClient("a:b:é").get("/who").status_code == 200
    latin = "a:b:é".encode("latin-1")
    assert refused(send(Client(), "GET", "/who", headers=basic(password=latin)))


# -- the answer of those who are refused -------------------------------------------

VALID = headers("POST", "/echo", body=b"{}")
INVALID_CREDENTIALS: dict[str, dict[str, str]] = {
    "nothing": {},
    "Basic, garbled": {"Authorization": "Basic foo"},
    "Basic, nothing": {"Authorization": "Basic"},
    "Basic, no colon": {"Authorization": "Basic " + base64.b64encode(SECRET.encode()).decode()},
    "Basic, no ASCII": {"Authorization": "Basic é"},
    "Basic, no UTF-8": basic(b"\xff", b"\xff"),
    "Basic, wrong secret": basic(password=b"wrong"),
    "Basic, secret as the username": basic(user=SECRET.encode(), password=b""),
    "Basic, no password": basic(password=b""),
    "Basic, long": basic(password=b"x" * 5000),
    "Bearer": {"Authorization": f"Bearer {SECRET}"},
    "signed, garbled": {"x-signature": "é"},
    "signed, no hex": {"x-signature": "zz" * 32},
    "signed, empty": {"x-signature": ""},
    "signed, nothing else": {"x-signature": "00" * 32},
    "signed, wrong secret": headers("POST", "/echo", body=b"{}", secret="wrong"),
    "signed, no nonce": {name: VALID[name] for name in VALID if name != signature.NONCE},
    "signed, no time": {name: VALID[name] for name in VALID if name != signature.TIMESTAMP},
    "signed, in capitals": VALID | {signature.SIGNATURE: VALID[signature.SIGNATURE].upper()},
    "unsigned, fresh": {"x-timestamp": str(int(time.time())), "x-nonce": "n" * 20},
    "local, as it says": {"X-Forwarded-For": "127.0.0.1", "Host": "localhost"},
}


@pytest.mark.parametrize("secrets", [SECRET, [SECRET, "another"]], ids=["one", "two"])
def test_every_refusal_is_identical_takes_the_same_work_and_makes_no_query(
    echoes, monkeypatch, secrets, django_assert_num_queries
):
    echoes.VTRR = {"SECRET": secrets}
    sign, compare = Mock(wraps=signature.sign), Mock(wraps=signature.hmac.compare_digest)
    monkeypatch.setattr(signature, "sign", sign)
    monkeypatch.setattr(signature.hmac, "compare_digest", compare)
    seen = set()
    for told in INVALID_CREDENTIALS.values():
        sign.reset_mock()
        compare.reset_mock()
        with django_assert_num_queries(0):
            response = send(Client(**LOCAL), "POST", "/echo", b"{}", headers=told)
        kept = {name: value for name, value in response.items() if name != "Expires"}
        seen.add((sign.call_count, compare.call_count, response.content, str(sorted(kept.items()))))
        assert refused(response)
    assert len(seen) == 1
    ((computations, comparisons, *_),) = seen
    assert computations
    assert comparisons


# -- staff -------------------------------------------------------------------------


def write(client: Client, path: str = "/echo", **told: str) -> Any:
    return send(client, "POST", path, b"{}", headers=told)


def test_staff_need_the_endpoints_permission():
    client = staff("view_queuestate")
    assert client.get("/who").json() == {"user": "p0", "query": {}}
    answer = write(client)
    assert answer.status_code == 403
    assert "vtrr_django.steer_queues" in answer.json()["error"]
    client = staff("steer_queues")
    assert client.get("/who").status_code == 403
    assert write(client).json()["user"] == "p1"
    assert write(client, "/default/named").status_code == 403
    assert write(staff("requeue_jobs"), "/default/named").json() == {"queue": "default"}
    assert write(staff(is_superuser=True), "/default/named").status_code == 200


@pytest.mark.parametrize("user", [{"is_staff": False}, {"is_active": False}])
def test_inactive_and_non_staff_users_are_refused(user):
    assert refused(staff("view_queuestate", **user).get("/who"))


def test_writes_by_staff_need_a_csrf_token():
    client = staff("view_queuestate", "steer_queues", csrf=True)
    assert client.get("/who").status_code == 200
    answer = write(client)
    assert answer.status_code == 403
    assert "CSRF" in answer.json()["error"]
    client.cookies["csrftoken"] = token = "t" * 32
    assert write(client, **{"X-CSRFToken": "u" * 32}).status_code == 403
    assert write(client, **{"X-CSRFToken": token}).status_code == 200
    evil = {"X-CSRFToken": token, "Origin": "https://evil.example"}
    assert write(client, **evil).status_code == 403


def test_the_secret_needs_no_csrf_token(signed):
    signed.django = Client(enforce_csrf_checks=True)
    assert signed.post("/echo").status_code == 200
    assert send(signed.django, "POST", "/echo", b"{}", headers=basic()).status_code == 200


def test_a_project_without_sessions(echoes, signed):
    echoes.MIDDLEWARE = []
    assert signed.get("/who").status_code == 200
    assert refused(Client().get("/who"))


# -- without a secret --------------------------------------------------------------


@pytest.fixture
def open_house(echoes):
    echoes.VTRR = {}


@pytest.mark.usefixtures("open_house")
@pytest.mark.parametrize(
    ("address", "host"),
    [
        ("127.0.0.1", "localhost"),
        ("127.0.0.1", "LOCALHOST:8000"),
        ("127.8.8.8", "127.0.0.1:1"),
        ("::1", "[::1]:8000"),
        ("::ffff:127.0.0.1", "[::1]"),
    ],
)
def test_without_a_secret_this_machine_gets_in(address, host):
    client = Client(REMOTE_ADDR=address, HTTP_HOST=host)
    assert client.get("/who").json()["user"] == "loopback"
    assert send(client, "POST", "/echo", b"{}").json()["user"] == "loopback"
    # A client that was given one all the same.
    assert SignedClient(REMOTE_ADDR=address, HTTP_HOST=host).post("/echo").status_code == 200


@pytest.mark.extended
@pytest.mark.usefixtures("open_house")
@pytest.mark.parametrize(
    "more",
    [
        {"REMOTE_ADDR": "192.0.2.1"},
        {"REMOTE_ADDR": "10.0.0.1"},
        {"REMOTE_ADDR": "::ffff:10.0.0.1"},
        {"REMOTE_ADDR": "0.0.0.0"},  # noqa: S104 - nobody listens there
        {"REMOTE_ADDR": ""},
        {"REMOTE_ADDR": "localhost"},
        {"HTTP_HOST": "jobs.example"},
        {"HTTP_HOST": "localhost.evil.example"},
        {"HTTP_HOST": "127.0.0.1.evil.example:8000"},
        {"HTTP_HOST": "localhost:8000\n"},
        {"HTTP_HOST": ""},
        {"HTTP_X_FORWARDED_FOR": "127.0.0.1"},
        {"HTTP_X_FORWARDED_FOR": ""},
        {"HTTP_X_FORWARDED_PROTO": "https"},
        {"HTTP_FORWARDED": "for=127.0.0.1"},
        {"HTTP_VIA": "1.1 proxy"},
        {"HTTP_X_REAL_IP": "127.0.0.1"},
        {"HTTP_X_FORWARDED": "for=127.0.0.1"},
        {"HTTP_CF_RAY": "1"},
        {"HTTP_CDN_LOOP": "proxy"},
        {"HTTP_X_ENVOY_ATTEMPT_COUNT": "1"},
        {"HTTP_X_AMZN_TRACE_ID": "Root=1"},
        {"SERVER_PROTOCOL": "HTTP/1.0"},
    ],
    ids=lambda more: " ".join(map(str, *more.items())),
)
def test_without_a_secret_remote_and_proxied_requests_are_refused(more):
    client = Client(**LOCAL | more)
    assert refused(client.get("/who"))
    assert refused(send(client, "POST", "/echo", b"{}"))
    assert refused(SignedClient(**LOCAL | more).get("/who"))
    assert refused(send(client, "GET", "/who", headers=basic()))


@pytest.mark.usefixtures("open_house")
@pytest.mark.parametrize(
    "kind", ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data; boundary=x"]
)
def test_no_form_of_another_site_gets_in(kind):
    client = Client(**LOCAL)
    assert client.generic("POST", "/echo", b'{"a": 1}', content_type=kind).status_code == 415


@pytest.mark.usefixtures("open_house")
def test_without_a_secret_staff_get_in_from_anywhere():
    client = staff("view_queuestate")
    assert client.get("/who", REMOTE_ADDR="192.0.2.1").json()["user"] == "p0"


@pytest.mark.usefixtures("open_house")
def test_without_a_secret_mounted_views_need_allow_loopback(echoes, machine, caplog):
    machine.clear()
    here = Client(**LOCAL)
    for _ in range(3):
        assert refused(here.get("/who"))
        assert refused(send(here, "POST", "/echo", b"{}"))
        assert refused(Client(**LOCAL | {"HTTP_VIA": "1.1 proxy"}).get("/who"))
    [said] = [one.getMessage() for one in caplog.records if one.name == "vtrr_django.api"]
    assert "ALLOW_LOOPBACK" in said
    assert staff("view_queuestate").get("/who", **LOCAL).json()["user"] == "p0"
    echoes.VTRR = {"ALLOW_LOOPBACK": False}
    assert refused(here.get("/who"))
    echoes.VTRR = {"ALLOW_LOOPBACK": True}
    assert here.get("/who").json()["user"] == "loopback"
    assert refused(Client(**LOCAL | {"HTTP_VIA": "1.1 proxy"}).get("/who"))
    echoes.VTRR = {"ALLOW_LOOPBACK": True, "SECRET": SECRET}
    assert refused(here.get("/who"))
