"""The page of the dashboard, as it is sent; ``tests/browser`` uses it."""

import base64
import hashlib
import re
from importlib import resources
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.contrib.sessions.backends.db import SessionStore
from django.test import Client

from vtrr_django.exceptions import StoreUnavailable

SECRET = "a secret of the tests"


@pytest.fixture
def project(settings):
    """A project whose API is for those who have the secret."""
    settings.ROOT_URLCONF = "vtrr_django.api.urls"
    settings.ALLOWED_HOSTS = ["testserver", "localhost"]
    settings.VTRR = {"SECRET": SECRET, "QUEUES": {"default": {}, "mails-of-the-project": {}}}
    return settings


@pytest.fixture
def source():
    """Everything in the page that is code or markup."""
    folder = resources.files("vtrr_django.api").joinpath("page")
    return "\n".join(one.read_text("utf-8") for one in folder.iterdir())


def _meta(page: str) -> dict[str, str]:
    [found] = re.findall(r'<meta name="vtrr"([^>]*)>', page)
    return dict(re.findall(r'data-([a-z-]+)="([^"]*)"', found))


def test_the_page_is_public_and_reveals_no_settings(project):
    response = Client().get("/")

    page = response.content.decode()
    assert response.status_code == 200
    assert response["Content-Type"] == "text/html; charset=utf-8"
    assert SECRET not in page
    assert "mails-of-the-project" not in page
    assert _meta(page) == {}
    assert response.cookies == {}


def test_login_required_middleware_does_not_redirect(project):
    project.MIDDLEWARE = [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.auth.middleware.LoginRequiredMiddleware",
    ]
    for path, status in {
        "/": 200,
        "/openapi.json": 200,
        "/queues": 401,
        "/default/jobs": 401,
    }.items():
        assert Client().get(path).status_code == status, path


def test_the_content_security_policy_allows_only_the_pages_own_code(project):
    response = Client().get("/")

    page = response.content.decode()
    policy = dict(
        one.strip().split(" ", 1) for one in response["Content-Security-Policy"].split(";")
    )
    for tag, directive in (("script", "script-src"), ("style", "style-src")):
        [text] = re.findall(f"<{tag}>(.*?)</{tag}>", page, re.DOTALL)
        digest = base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
        assert policy.pop(directive) == f"'sha256-{digest}'"
        assert page.count(f"<{tag}") == 1
    assert policy == {
        "default-src": "'none'",
        "connect-src": "'self'",
        "img-src": "data:",
        "base-uri": "'none'",
        "form-action": "'none'",
        "frame-ancestors": "'none'",
        "require-trusted-types-for": "'script'",
        "trusted-types": "'none'",
    }
    assert response["X-Content-Type-Options"] == "nosniff"
    assert response["X-Frame-Options"] == "DENY"
    assert response["Referrer-Policy"] == "same-origin"
    assert response["Cache-Control"] == "no-store"


def test_the_page_loads_nothing_from_other_sites(source):
    assert set(re.findall(r"https?://[^\s'\"/]+", source)) == {"http://www.w3.org"}
    assert "url(" not in source
    assert "@import" not in source


def test_texts_cannot_become_markup_or_code(project, source):
    forbidden = (
        r"innerHTML|outerHTML|insertAdjacent|document\.write|DOMParser|createContextual|srcdoc"
        r"|setHTML|\beval\b|new Function|\.on[a-z]+ *=|\son[a-z]+=.|\.style\b|\sstyle *="
    )
    assert re.findall(forbidden, source) == []
    page = Client().get("/").content.decode().lower()
    assert page.count("</script") == page.count("</style") == 1
    assert "<!--" not in page.partition("<script")[2].partition("</script")[0]


def test_every_script_of_the_folder_is_in_the_page(project):
    page = Client().get("/").content.decode()
    folder = resources.files("vtrr_django.api").joinpath("page")
    scripts = [one for one in folder.iterdir() if one.name.endswith(".js")]
    assert scripts
    assert [one.name for one in scripts if one.read_text("utf-8").strip() not in page] == []


def test_the_page_says_whether_a_secret_is_needed(project):
    project.VTRR = {}

    assert _meta(Client(HTTP_HOST="localhost").get("/").content.decode()) == {"open": "yes"}
    elsewhere = Client(HTTP_HOST="localhost", REMOTE_ADDR="192.0.2.7").get("/")
    assert _meta(elsewhere.content.decode()) == {}


@pytest.mark.django_db
@pytest.mark.parametrize("sessions", [False, True], ids=["cookie", "session"])
def test_staff_get_the_token_that_their_writes_need(project, sessions):
    project.CSRF_USE_SESSIONS = sessions
    project.CSRF_HEADER_NAME = "HTTP_X_OF_OURS"
    client = Client(enforce_csrf_checks=True)
    client.force_login(User.objects.create_superuser("ada"))

    told = _meta(client.get("/").content.decode())

    assert told["open"] == "yes"
    headers = {told["csrf-header"]: told["csrf"]}
    for given, status in (({}, 403), (headers, 200)):
        answer = client.post(
            "/default/resume", "{}", content_type="application/json", headers=given
        )
        assert answer.status_code == status, answer.content


@pytest.mark.django_db
def test_other_users_get_no_csrf_token(project):
    client = Client()
    client.force_login(User.objects.create_user("eve"))
    assert _meta(client.get("/").content.decode()) == {}


def test_the_page_loads_when_sessions_are_unavailable(project, monkeypatch):
    def fail(*args: Any) -> None:
        raise StoreUnavailable("the database is down")

    monkeypatch.setattr(SessionStore, "load", fail)
    client = Client()
    client.cookies["sessionid"] = "of somebody"

    response = client.get("/")

    assert response.status_code == 200
    assert _meta(response.content.decode()) == {}
