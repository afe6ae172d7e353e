"""The order of errors, which must reveal nothing to an unauthenticated client."""

import itertools

import pytest
from django.test import Client

from tests.api.signing import SignedClient, send
from vtrr_django.api.routes import ENDPOINTS

pytestmark = [pytest.mark.extended, pytest.mark.django_db]

METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "BREW")
PATHS = sorted({one.path for one in ENDPOINTS} - {"/health"})
PUBLIC = ["/health", "/openapi.json", "/"]


@pytest.fixture
def known(site, settings):
    """Somebody who has the secret of a server of the API."""
    settings.ROOT_URLCONF = "vtrr_django.api.server_urls"
    return SignedClient()


def addresses(path: str) -> list[str]:
    """Return what may stand for a path: of a queue that is there, one that is not, and no name."""
    names = ("default", "nothere", "a b", "\x00") if "{queue}" in path else ("",)
    return [path.replace("{queue}", name).replace("{id}", "x") for name in names]


@pytest.mark.parametrize("path", PATHS)
def test_every_unauthenticated_request_gets_the_same_401(known, path):
    client = Client()
    expected = client.get("/queues").content
    existing, *others = addresses(path)
    requests = [(method, existing, b"{}", "application/json") for method in METHODS]
    for method in {one.method for one in ENDPOINTS if one.path == path}:
        body = b"{}" if method in {"POST", "PATCH"} else b""
        requests += [(method, url, body, "application/json") for url in (existing, *others)]
        requests += [(method, f"{existing}?%ff=%ff&%ff=1", b"no JSON", "text/plain")]
    for method, url, body, kind in requests:
        response = client.generic(method, url.replace("\x00", "%00"), body, kind)
        assert (response.status_code, response.headers.get("Allow")) == (401, None), (method, url)
        assert response.content == (b"" if method == "HEAD" else expected)


@pytest.mark.parametrize("path", PATHS)
def test_a_wrong_method_is_a_405_after_authentication(known, path):
    here = {one.method for one in ENDPOINTS if one.path == path}
    here |= {"HEAD"} if "GET" in here else set()
    variants = itertools.cycle(itertools.product(addresses(path)[:2], (b"{}", None)))
    for method in sorted(set(METHODS) - here):
        answer = known.request(method, *next(variants))
        assert answer.status_code == 405, method
        assert set(answer.headers["Allow"].split(", ")) == here


@pytest.mark.parametrize("path", PUBLIC)
def test_public_paths_report_their_methods(known, path):
    answer = send(Client(enforce_csrf_checks=True), "DELETE", path)
    assert (answer.status_code, answer.headers["Allow"]) == (405, "GET, HEAD")
    assert "DELETE" in answer.json()["error"]
    assert Client().head(path).status_code == 200


def test_chunked_and_oversized_bodies_are_refused_before_authentication(known):
    for more, status in [
        ({"HTTP_TRANSFER_ENCODING": "chunked"}, 411),
        ({"CONTENT_LENGTH": "99999999"}, 413),
    ]:
        for path in ("/default/jobs", "/nothere/jobs"):
            answer = Client().generic("POST", path, b"{}", "application/json", **more)
            assert answer.status_code == status


@pytest.mark.parametrize(
    "path", ["/default/nothing", "/default/jobs/", "/a/b/c/d", "/%00", "/%ff", "/a%0d%0ab"]
)
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_an_unknown_path_points_to_the_openapi_document(known, method, path):
    answered = Client().generic(method, path)
    assert answered.status_code == 404
    assert "openapi.json" in answered.json()["error"]
