"""Show a job's task and short arguments in a list."""

from __future__ import annotations

import json
from itertools import chain, islice
from typing import Final

from django.utils.html import format_html
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.redact import visible_arguments

MAX_PAYLOAD_LENGTH: Final = 65_536
"""``REDACT`` needs the whole payload, so a list doesn't show the arguments of a longer one."""

MAX_LENGTH: Final = 120


def task_cell(task_name: str, payload: str | None) -> str:
    """Return a task's name above its arguments. Pass no payload without ``see_payloads``."""
    task = markup.clippable_name(task_name)
    if payload is None or not (text := _short_arguments(task_name, payload)):
        return task
    return format_html(
        '<div>{0}<bdi dir="ltr" class="vtrr-reason" title="{1}">{1}</bdi></div>', task, text
    )


def _short_arguments(task_name: str, payload: str) -> str:
    if len(payload) > MAX_PAYLOAD_LENGTH:
        return gettext("(Arguments too large to list)")
    if (arguments := visible_arguments(task_name, payload)) is None:
        return gettext("(Arguments hidden)")
    args, kwargs = arguments
    parts = chain(map(_short, args), (f"{name}={_short(value)}" for name, value in kwargs.items()))
    text = ", ".join(islice(parts, MAX_LENGTH))
    return markup.escape_invisible(markup.shorten(text, MAX_LENGTH))


def _short(value: object) -> str:
    return markup.truncate_middle(json.dumps(value, ensure_ascii=False))
