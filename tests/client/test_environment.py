"""Proxies and certificates from the environment. Every connection goes to 127.0.0.1."""

import asyncio
import os
import re
import ssl
import subprocess
import traceback

import httpx
import pytest

from tests import services
from tests.api.server import closed_port
from tests.client.fakes import SECRET, says
from tests.client.proxies import page, proxy_before
from tests.docs.pages import read
from vtrr_django import ConfigurationError, StoreUnavailable
from vtrr_django.client import RemoteQueue

pytestmark = pytest.mark.extended

PASSWORD = "hunter2"


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch):
    for name in list(os.environ):
        if name.upper().endswith("_PROXY") or name.startswith("SSL_CERT_"):
            monkeypatch.delenv(name)


@pytest.fixture
def dead_proxy():
    with closed_port() as port:
        yield f"127.0.0.1:{port}"


@pytest.fixture
def server(api):
    with proxy_before(api) as url:
        yield url


def lease(base_url, **options):
    with RemoteQueue(base_url=base_url, secret=SECRET, patience=0, http_options=options) as queue:
        return queue.lease()


def shown(caught):
    return "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize(
    ("scheme", "source"),
    [
        ("http", "HTTP_PROXY"),
        ("https", "https_proxy"),
        ("http", "ALL_PROXY"),
    ],
)
def test_a_dead_proxy_is_named_without_its_password(
    closed_url, dead_proxy, monkeypatch, scheme, source
):
    monkeypatch.setenv(source, f"http://ann:{PASSWORD}@{dead_proxy}")
    url = closed_url.replace("http", scheme)
    with RemoteQueue(base_url=url, patience=0) as queue:
        for call in (queue.stats, lambda: asyncio.run(queue.astats())):
            with pytest.raises(StoreUnavailable, match=source) as caught:
                call()
            assert PASSWORD not in shown(caught)


@pytest.mark.parametrize("options", [{"trust_env": False}, {"mounts": {"http://127.0.0.1": None}}])
def test_an_unused_proxy_gets_no_request(api, server, closed_url, monkeypatch, options):
    monkeypatch.setenv("HTTP_PROXY", server)
    with pytest.raises(StoreUnavailable, match=f"{closed_url} is unavailable"):
        lease(closed_url, **options)
    assert api.seen == []


@pytest.mark.parametrize(("status", "kind"), [(407, ConfigurationError), (502, StoreUnavailable)])
def test_an_error_page_names_the_proxy(api, server, closed_url, monkeypatch, status, kind):
    monkeypatch.setenv("HTTP_PROXY", server.removeprefix("http://"))
    assert lease(closed_url) == []
    api.faults.append(says(status, page("Error")))
    with pytest.raises(kind, match="HTTP_PROXY"):
        lease(closed_url)


def test_a_claim_is_retried_if_the_proxy_refused_the_tunnel(api):
    def refuse(answer):
        raise httpx.ProxyError("503 Service Unavailable")

    api.faults.append(refuse)
    assert api.queue().lease() == []


@pytest.mark.parametrize("start", [f"http://ann:{PASSWORD}/x@", f"socks://{PASSWORD}@"])
def test_an_invalid_proxy_is_refused_without_its_password(
    closed_url, dead_proxy, monkeypatch, start
):
    monkeypatch.setenv("ALL_PROXY", start + dead_proxy)
    for options in ({}, {"proxy": start + dead_proxy}):
        with pytest.raises(ConfigurationError, match=r"http_options.*ALL_PROXY") as caught:
            lease(closed_url, **options)
        assert PASSWORD not in shown(caught)
        assert caught.value.__context__ is None


def test_the_manuals_no_proxy_bypasses_the_proxy(server, dead_proxy, monkeypatch):
    [no_proxy] = re.findall(r"`NO_PROXY=(.+?)`", read("reference/client"))
    monkeypatch.setenv("HTTP_PROXY", dead_proxy)
    monkeypatch.setenv("NO_PROXY", no_proxy)
    assert lease(server) == []


def test_an_invalid_no_proxy_can_be_ignored(server, monkeypatch):
    monkeypatch.setenv("NO_PROXY", "fd00::/8")
    with pytest.raises(ConfigurationError, match=r"NO_PROXY.*trust_env"):
        lease(server)
    assert lease(server, trust_env=False) == []


@pytest.fixture
def context(tmp_path):
    """The TLS settings of a server whose certificate is ``tmp_path / "trusted" / "server.pem"``."""
    services.need_program("openssl")
    (tmp_path / "trusted").mkdir()
    create = (
        "req -x509 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -newkey ec "
        "-pkeyopt ec_paramgen_curve:prime256v1 -out trusted/server.pem -keyout key.pem"
    )
    for arguments in (create, "rehash trusted"):
        command = ["openssl", *arguments.split()]
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "trusted/server.pem", tmp_path / "key.pem")
    return context


@pytest.fixture
def tls_server(api, context):
    with proxy_before(api, context) as url:
        yield url


@pytest.mark.parametrize(
    ("name", "path"), [("SSL_CERT_FILE", "trusted/server.pem"), ("SSL_CERT_DIR", "trusted")]
)
def test_trust_env_applies_to_certificates(tls_server, tmp_path, monkeypatch, name, path):
    monkeypatch.setenv(name, str(tmp_path / path))
    assert lease(tls_server) == []
    with pytest.raises(StoreUnavailable, match="CERTIFICATE_VERIFY_FAILED"):
        lease(tls_server, trust_env=False)


@pytest.mark.filterwarnings("ignore:`(verify|cert)=.*is deprecated:DeprecationWarning")
@pytest.mark.parametrize("path", ["trusted/server.pem", "trusted"])
def test_a_client_certificate_with_a_path_to_verify(tls_server, context, tmp_path, path):
    cert = str(tmp_path / "trusted/server.pem"), str(tmp_path / "key.pem")
    assert lease(tls_server, verify=str(tmp_path / path)) == []
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cert[0])
    assert lease(tls_server, verify=str(tmp_path / path), cert=cert) == []


def test_unreadable_certificates_are_a_configuration_error(tls_server, tmp_path, monkeypatch):
    (tmp_path / "invalid.pem").write_text("invalid")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "invalid.pem"))
    with pytest.raises(ConfigurationError, match="SSL_CERT_FILE"):
        lease(tls_server)
