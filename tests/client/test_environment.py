"""Proxies and certificates from the environment. Every connection goes to 127.0.0.1."""

import asyncio
import os
import ssl
import subprocess
import traceback

import httpx
import pytest

from tests import services
from tests.api.server import closed_port
from tests.client.fakes import SECRET, says
from tests.client.proxies import page, proxy_before
from vtrr_django import ConfigurationError, StoreUnavailable
from vtrr_django.client import RemoteQueue
from vtrr_django.client.environment import resolve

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
        ("http", "http_options"),
    ],
)
def test_a_dead_proxy_is_named_without_its_password(
    closed_url, dead_proxy, monkeypatch, scheme, source
):
    proxy, options = f"http://ann:{PASSWORD}@{dead_proxy}", {}
    if source == "http_options":
        options["proxy"] = proxy
    else:
        monkeypatch.setenv(source, proxy)
    url = closed_url.replace("http", scheme)
    with RemoteQueue(base_url=url, patience=0, http_options=options) as queue:
        for call in (queue.stats, lambda: asyncio.run(queue.astats())):
            with pytest.raises(StoreUnavailable, match=f"{dead_proxy}.*{source}") as caught:
                call()
            assert f"{url} is unavailable" not in str(caught.value)
            assert PASSWORD not in shown(caught)


@pytest.mark.parametrize("options", [{"trust_env": False}, {"mounts": {"http://127.0.0.1": None}}])
def test_an_unused_proxy_is_not_blamed(api, server, closed_url, monkeypatch, options):
    monkeypatch.setenv("HTTP_PROXY", server)
    with pytest.raises(StoreUnavailable, match=f"{closed_url} is unavailable"):
        lease(closed_url, **options)
    assert api.seen == []


@pytest.mark.parametrize(("status", "kind"), [(407, ConfigurationError), (502, StoreUnavailable)])
def test_an_error_page_names_the_proxy(api, server, closed_url, monkeypatch, status, kind):
    monkeypatch.setenv("HTTP_PROXY", server.removeprefix("http://"))
    assert lease(closed_url) == []
    api.faults.append(says(status, page("Error")))
    with pytest.raises(kind, match=f"{server}.*HTTP_PROXY"):
        lease(closed_url)


def test_a_claim_is_retried_if_the_proxy_refused_the_tunnel(api):
    def refuse(answer):
        raise httpx.ProxyError("503 Service Unavailable")

    api.faults.append(refuse)
    assert api.queue().lease() == []


@pytest.mark.parametrize(
    "proxy",
    [
        f"http://ann:{PASSWORD}/x@127.0.0.1:1",
        f"http://127.0.0.1:1#{PASSWORD}@127.0.0.1:1",
        f"socks://ann:{PASSWORD}@127.0.0.1:1",
        "http://127.0.0.1:99999",
    ],
)
def test_an_invalid_proxy_is_named_without_its_password(closed_url, monkeypatch, proxy):
    monkeypatch.setenv("ALL_PROXY", proxy)
    for source, options in (("ALL_PROXY", {}), ("http_options", {"proxy": proxy})):
        with pytest.raises(ConfigurationError, match=source) as caught:
            lease(closed_url, **options)
        assert PASSWORD not in shown(caught)


@pytest.mark.parametrize("no_proxy", ["fd00::/8,[::1],127.0.0.1", "127.0.0.0/8"])
def test_no_proxy_bypasses_the_proxy(server, dead_proxy, monkeypatch, no_proxy):
    monkeypatch.setenv("HTTP_PROXY", dead_proxy)
    monkeypatch.setenv("NO_PROXY", no_proxy)
    assert lease(server) == []


def test_settings_that_do_not_apply_are_ignored(server, monkeypatch, tmp_path):
    monkeypatch.setenv("HTTPS_PROXY", "socks://127.0.0.1:1")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing.pem"))
    assert lease(server) == []


@pytest.mark.parametrize(
    ("no_proxy", "excluded", "proxied"),
    [
        ("fd00::/8", "[fd12::1]", "[fe00::1] 10.0.0.1 jobs.test"),
        ("[fd00::]/8", "[fd12::1]", "[fe00::1]"),
        ("::1", "[::1]:8000 [0:0::1]", "[::2] jobs.test:1"),
        ("[::1]", "[::1]:8000", "[::2]"),
        ("[::1]:8000", "[::1]:8000", "[::1]:8001 [::1:8000]"),
        ("10.1.2.3/8", "10.200.0.1", "11.0.0.1 [::1]"),
        ("10.0.0.1:8000", "10.0.0.1:8000", "10.0.0.1 110.0.0.1:8000"),
        ("Jobs.Test", "jobs.test:8000 eu.jobs.test", "myjobs.test"),
        (".jobs.test", "eu.jobs.test", "jobs.test"),
        ("*.jobs.test", "eu.jobs.test", "jobs.test"),
        ("jobs.test:80", "jobs.test", "jobs.test:8000"),
        ("http://a.test,https://b.test", "a.test", "eu.a.test b.test"),
        ("a.test, b.test c.test,", "a.test b.test c.test", "d.test"),
        ("<local>,[,a:b,10.0.0.0/99,ü.test", "", "jobs.test 10.0.0.1"),
        ("a.test,*", "jobs.test [::1]", ""),
    ],
)
def test_no_proxy_entries(monkeypatch, no_proxy, excluded, proxied):
    monkeypatch.setenv("HTTP_PROXY", "127.0.0.1:1")
    monkeypatch.setenv("NO_PROXY", no_proxy)
    hosts = [*excluded.split(), *proxied.split()]
    found = [host for host in hosts if resolve(f"http://{host}", {"verify": False}).proxy]
    assert found == proxied.split()


@pytest.fixture
def tls_server(api, tmp_path):
    """The URL of a server whose certificate is ``tmp_path / "trusted" / "server.pem"``."""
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
    with proxy_before(api, context) as url:
        yield url


@pytest.mark.parametrize(
    ("name", "path"), [("SSL_CERT_FILE", "trusted/server.pem"), ("SSL_CERT_DIR", "trusted")]
)
def test_trust_env_applies_to_certificates(tls_server, tmp_path, monkeypatch, name, path):
    monkeypatch.setenv(name, str(tmp_path / path))
    assert lease(tls_server) == []
    with pytest.raises(StoreUnavailable, match="CERTIFICATE_VERIFY_FAILED") as caught:
        lease(tls_server, trust_env=False)
    assert name not in str(caught.value)


@pytest.mark.parametrize(
    ("name", "kind"), [("SSL_CERT_FILE", ConfigurationError), ("SSL_CERT_DIR", StoreUnavailable)]
)
def test_missing_certificates_are_named(tls_server, tmp_path, monkeypatch, name, kind):
    monkeypatch.setenv(name, str(tmp_path / "missing"))
    with pytest.raises(kind, match=f"{name}.*{tmp_path / 'missing'}"):
        lease(tls_server)
