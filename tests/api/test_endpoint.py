"""Error responses that all endpoints share."""

import logging

import pytest
from django.conf import settings as django_settings
from django.test import Client
from django.urls import resolve

from vtrr_django.api.responses import json_response

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("echoes")]


# -- answers to errors -------------------------------------------------------------


@pytest.mark.parametrize("name", ["store", "settings", "operational", "interface"])
def test_server_errors_are_logged_but_not_sent(name, caplog):
    with caplog.at_level(logging.DEBUG):
        answered = Client().get(f"/fail/{name}")
    assert answered.status_code == 503
    assert answered.headers["Retry-After"] == "1"
    assert "SECRET" not in answered.content.decode()
    # Said once, and not to ADMINS.
    (record,) = caplog.records
    assert (record.name, record.levelname) == ("vtrr_django.api", "WARNING")
    assert "SECRET" in record.getMessage()


def test_a_suspicious_operation_is_a_400():
    assert Client().get("/fail/suspicious").status_code == 400


def test_an_unexpected_exception_is_left_to_django():
    with pytest.raises(ZeroDivisionError):
        Client().get("/fail/bug")
    assert Client(raise_request_exception=False).get("/fail/bug").status_code == 500


@pytest.mark.parametrize("name", ["nothere", "a b", "é", "x" * 65, "x" * 5000, "\x00", "..", "%"])
def test_an_unknown_queue_is_a_404(signed, name):
    answered = signed.post(f"/{name}/named")
    assert answered.status_code == 404
    assert len(answered.content) < 1000
    assert answered.headers["Content-Type"] == "application/json"
    assert answered.headers["X-Content-Type-Options"] == "nosniff"
    assert "no-store" in answered.headers["Cache-Control"]


def test_a_view_answers_outside_any_transaction():
    for path in ("/", "/default/claim"):
        view = resolve(path, "vtrr_django.api.urls").func
        assert view._non_atomic_requests >= set(django_settings.DATABASES)


def test_responses_contain_only_valid_json():
    assert json_response({"lone": "\ud800"}).content == b'{"lone":"\\ud800"}'
    with pytest.raises(TypeError, match=r"\bset\b"):
        json_response({"a": set()})
    with pytest.raises(ValueError, match="Out of range"):
        json_response({"a": float("nan")})
