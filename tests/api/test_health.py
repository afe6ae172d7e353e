"""``GET /health`` shows its status to anyone, and its findings only to authorized clients."""

from typing import Any

import pytest
from django.test import Client

from tests.api.signing import SECRET, SignedClient, basic, headers, staff
from vtrr_django import StoreUnavailable
from vtrr_django.api import nonces

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("site")]

STATUS_ALONE = {"status": "ok"}


def is_full(told: dict[str, Any]) -> bool:
    [queue] = told["queues"]
    ids = [one["id"] for one in queue["findings"]]
    return queue["queue"] == "default" and ids[:2] == ["store", "database"]


def test_a_probe_gets_the_status_without_credentials(settings):
    response = Client().get("/health")
    assert (response.status_code, response.json()) == (200, STATUS_ALONE)
    settings.VTRR = {"QUEUES": {"default": {"ENGINE": "no.such.Engine"}}, "SECRET": SECRET}
    response = Client().get("/health")
    assert (response.status_code, response.json()) == (503, {"status": "critical"})


@pytest.mark.parametrize(
    "more",
    [basic(password=b"guessed"), headers("GET", "/health", secret="guessed"), {"cookie": "x=y"}],
)
def test_wrong_credentials_get_only_the_status(more):
    response = Client().get("/health", headers=more)
    assert (response.status_code, response.json()) == (200, STATUS_ALONE)


def test_the_secret_gets_the_findings_and_a_signature_works_once():
    signed = headers("GET", "/health")
    assert is_full(Client().get("/health", headers=signed).json())
    assert Client().get("/health", headers=signed).json() == STATUS_ALONE
    assert is_full(Client().get("/health", headers=basic()).json())


def test_staff_need_the_view_permission_for_the_findings():
    assert is_full(staff("view_queuestate").get("/health").json())
    assert staff("steer_queues").get("/health").json() == STATUS_ALONE


def test_without_a_secret_loopback_gets_the_findings(settings):
    settings.VTRR = {"QUEUES": {"default": {}}}
    assert is_full(Client().get("/health", headers={"host": "localhost"}).json())


def test_a_local_probe_is_not_logged_as_refused(settings, machine, caplog):
    settings.VTRR = {"QUEUES": {"default": {}}}
    machine.clear()
    assert Client().get("/health", headers={"host": "localhost"}).json() == STATUS_ALONE
    assert not caplog.records


def test_a_nonce_outage_only_hides_the_findings(monkeypatch, caplog):
    def fail(nonce: str) -> bool:
        raise StoreUnavailable("CANARY")

    monkeypatch.setattr(nonces, "use", fail)
    response = SignedClient().request("GET", "/health")
    assert (response.status_code, response.json()) == (200, STATUS_ALONE)
    assert "StoreUnavailable" in caplog.text
    assert "CANARY" not in caplog.text
