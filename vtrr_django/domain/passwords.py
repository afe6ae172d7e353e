"""Keep passwords out of error messages.

A URL parser ends the host at the first ``/``, ``?`` or ``#``, even inside a password. It then
quotes the password's start as an invalid port, or uses its parts as the host, port or path, which
connection errors repeat. Such a URL must therefore be refused before a library sees it.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import SplitResult, urlsplit

from vtrr_django.domain.values import type_name, with_article

MALFORMED: Final = (
    "The address is malformed. It is not shown, because it may contain a password. Use the form "
    "scheme://user:password@host:port/path, and encode the password with "
    'urllib.parse.quote(password, safe="").'
)

_SCHEME: Final = re.compile(r"\s*[a-z][a-z0-9+]*://", re.IGNORECASE)
_CREDENTIALS: Final = re.compile(r":.*@|password=", re.IGNORECASE | re.DOTALL)
_PRIVATE: Final = re.compile(r"@|://|passw|secret", re.IGNORECASE)

_TEXT_OPTION: Final = re.compile(r"(username|password|client_name|ssl_\w+)=")
"""The options in a query string whose values can contain ``@``."""

_REPEATED_PASSWORD: Final = re.compile(
    # Redis repeats the arguments of an unknown command, which can be AUTH or HELLO.
    r", with args beginning with.*"
    # Some versions of redis-py list each unavailable Sentinel with all its connection options.
    r"|(?<=[(,]password=)(?!<REDACTED>,).*?(?=\)>\)>\)> - )",
    re.DOTALL,
)


def has_credentials(text: str) -> bool:
    """Return whether a text looks like an address with a password."""
    return bool(_CREDENTIALS.search(text))


def safe_repr(value: object) -> str:
    """Return a setting's repr, or only its type if it may contain an address or a secret."""
    text = repr(value)
    return f"{with_article(type_name(value))} (not shown)" if _PRIVATE.search(text) else text


def is_malformed(address: str) -> bool:
    """Return whether a parser could take part of an address's password for something else."""
    if not _SCHEME.match(address):
        return "@" in address or has_credentials(address)
    try:
        url = urlsplit(address)
        url.port  # noqa: B018 - this validates it
    except ValueError:
        return True
    options = [option for option in url.query.split("&") if not _TEXT_OPTION.match(option)]
    return (
        "password=" in (url.netloc.rpartition("@")[2] + url.path).lower()
        or any("@" in part for part in (*options, url.fragment))
        or _path_has_password(url)
    )


def _path_has_password(url: SplitResult) -> bool:
    if url.scheme == "unix" or url.scheme.endswith("socket"):
        # A socket's name can contain @. Credentials end with one, directly before the path.
        return "@/" in url.path or ("@" in url.path and url.netloc[-1:] not in ("", "@"))
    if "amqp" in url.scheme and "@" in url.netloc:
        return False  # The path is a virtual host, whose name can contain @.
    return "@" in url.path


def remove_passwords(error: BaseException) -> None:
    """Remove the passwords that Redis and redis-py repeat from an error and its causes."""
    pending: list[BaseException | None] = [error]
    seen = set()
    while pending:
        if (current := pending.pop()) is not None and id(current) not in seen:
            seen.add(id(current))
            current.args = tuple(
                _REPEATED_PASSWORD.sub("", one) if isinstance(one, str) else one
                for one in current.args
            )
            pending += [current.__cause__, current.__context__]
