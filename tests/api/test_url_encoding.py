"""Addresses that are not UTF-8."""

import io
from typing import Any
from urllib.parse import unquote

import pytest
from django.core.handlers.asgi import ASGIRequest
from django.test import Client
from django.urls import resolve

from tests.api.signing import basic

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("echoes")]


BASIC = basic()

BAD_TEXT = ["%ff", "%FF", "%c3", "%C3%28", "%ED%A0%80", "%ed%bf%bf", "%C0%AF", "%F5%80%80%80"]


@pytest.mark.parametrize("bad", BAD_TEXT)
def test_a_url_that_is_not_utf8_is_refused(bad):
    for method, url, body in [
        ("GET", f"/who?text=a{bad}", ""),
        ("GET", f"/who?{bad}=1", ""),
        ("GET", f"/jobs/a{bad}", ""),
        ("POST", f"/{bad}/named", "{}"),
    ]:
        response = Client(headers=BASIC).generic(method, url, body, "application/json")
        assert response.status_code == 400, url
        assert "UTF-8" in response.json()["error"]
        assert Client().generic(method, url, body, "application/json").status_code == 401


@pytest.mark.parametrize("name", ["RAW_URI", "REQUEST_URI"])
def test_the_raw_uri_distinguishes_an_encoded_percent_sign(signed, name):
    def ask(address: str) -> Any:
        return Client(headers=BASIC, **{name: address}).get(address)

    assert ask("/jobs/a%25FF").json()["id"] == "a%FF"
    assert ask("/jobs/a%25FF?text=%25FF").json()["query"] == {"text": "%FF"}
    assert ask("/jobs/a%FF").status_code == 400
    assert ask("http://localhost/jobs/a%FF?text=x").status_code == 400


@pytest.mark.parametrize(
    ("path", "query", "status"),
    [
        (b"/jobs/%C3%A9%25FF", b"text=%C3%A9%25FF", 200),
        (b"/jobs/%FF", b"", 400),
        (b"/jobs/x", b"text=%FF", 400),
    ],
)
def test_addresses_by_way_of_asgi(signed, path, query, status):
    scope = {
        "type": "http",
        "method": "GET",
        "path": unquote(path.decode()),
        "raw_path": path,
        "query_string": query,
        "headers": [(b"authorization", BASIC["Authorization"].encode())],
    }
    request = ASGIRequest(scope, io.BytesIO())
    found = resolve(request.path_info, "tests.api.urls")
    assert found.func(request, **found.kwargs).status_code == status
