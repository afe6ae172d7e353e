"""Choose a server's proxy and trusted certificates from the environment.

httpx can do this itself, but it fails on common ``NO_PROXY`` entries and on proxies that the server
doesn't need, and its errors don't mention which settings it used.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Any, Final, NamedTuple
from urllib.request import getproxies

import httpx

from vtrr_django.exceptions import ConfigurationError

_ROUTING_OPTIONS: Final = ("transport", "proxy", "app", "proxies")
"""These replace the environment's proxies. Only httpx 0.27 has the last two."""


class Environment(NamedTuple):
    """The arguments for httpx, and descriptions of their settings for error messages."""

    options: dict[str, Any]
    proxy: str = ""
    certificates: str = ""


def resolve(base_url: str, http_options: dict[str, Any]) -> Environment:
    """Add the environment's settings for one server to its ``http_options``."""
    url, options = httpx.URL(base_url), dict(http_options)
    trust_env = options.get("trust_env", True)
    source = "http_options"
    if trust_env and all(options.get(name) is None for name in _ROUTING_OPTIONS):
        options["proxy"], source = _find_proxy(url)
        options["trust_env"] = False
    proxy = _describe_proxy(options.get("proxy"), source)
    if any(_matches(url, pattern) for pattern in options.get("mounts") or ()):
        proxy = ""  # The mount is used instead.
    certificates = ""
    if options.get("verify", True) is True and options.get("transport") is None:
        # All clients share this context, because it takes 0.1 seconds to load.
        options["verify"], certificates = _load_certificates(trust_env and url.scheme == "https")
    return Environment(options, proxy, certificates)


def _find_proxy(url: httpx.URL) -> tuple[str | None, str]:
    """Return the URL of the proxy, if there is one, and the variable that sets it."""
    proxies = getproxies()
    key = url.scheme if url.scheme in proxies else "all"
    excluded = proxies.get("no", "").replace(",", " ").split()
    if key not in proxies or any(_is_excluded(url, entry) for entry in excluded):
        return None, ""
    names = (name for name in (f"{key}_proxy", f"{key.upper()}_PROXY") if name in os.environ)
    proxy = proxies[key]
    return proxy if "://" in proxy else f"http://{proxy}", next(names, "the system's settings")


def _is_excluded(url: httpx.URL, entry: str) -> bool:
    """Return whether a ``NO_PROXY`` entry matches the URL. Host names are not resolved."""
    with suppress(ValueError):  # The host is a name, or the entry is not an address or a range.
        network = ip_network(re.sub(r"^\[(.+)\](/\d+)?$", r"\1\2", entry), strict=False)
        return ip_address(url.host) in network
    if "://" not in entry:
        entry = f"all://{entry}" if entry.startswith(("*", "[")) else f"all://*{entry}"
    # Other programs share NO_PROXY, so it can have entries that only they understand.
    with suppress(httpx.InvalidURL):
        return _matches(url, entry)
    return False


def _matches(url: httpx.URL, pattern: str) -> bool:
    """Match a pattern in the format of httpx's ``mounts``, such as ``all://*.example.com``."""
    wanted = httpx.URL(pattern)
    port = url.port or (443 if url.scheme == "https" else 80)
    if wanted.scheme not in {"all", url.scheme} or wanted.port not in {None, port}:
        return False
    host, name = url.raw_host, wanted.raw_host.removeprefix(b"*")
    is_subdomain = wanted.raw_host.startswith(b"*") and host.endswith(b"." + name.lstrip(b"."))
    return name in {b"", host} or is_subdomain


def _describe_proxy(value: Any, source: str) -> str:
    """Validate a proxy, and describe it without its credentials."""
    if value is None:
        return ""
    # The errors of httpx can quote part of the password.
    with suppress(httpx.InvalidURL, ValueError):
        url = (value if isinstance(value, httpx.Proxy) else httpx.Proxy(value)).url
        # A remaining @ means that a character in the password ended the host early.
        if url.host and (url.port or 1) <= 65_535 and "@" not in str(url):
            return f"the proxy {url.scheme}://{url.netloc.decode()} (set in {source})"
    raise ConfigurationError(
        f"{source}: The proxy must have the form http(s)://[user:password@]host[:port], or start "
        "with socks5://. Percent-encode special characters in the password."
    )


def _load_certificates(trust_env: bool) -> tuple[Any, str]:
    """Return an SSL context, and the variable that its certificates come from, if any."""
    names = ("SSL_CERT_FILE", "SSL_CERT_DIR") if trust_env else ()
    source = next((f"{name}={os.environ[name]}" for name in names if os.environ.get(name)), "")
    try:
        return httpx.create_ssl_context(trust_env=trust_env), source
    except OSError as error:
        raise ConfigurationError(
            f"Could not load the trusted certificates from {source or 'certifi'}: {error}"
        ) from error
