"""The marker in a periodic task's description, which records the values that we last wrote.

Editing the description in the admin may add carriage returns.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Final

BEGIN: Final = "[vtrr_django: "
_LINE = re.compile(re.escape(BEGIN) + r"(\{.*\})\](?=[ \t\r]*$)", re.MULTILINE)


def line(task: str, written: Mapping[str, Any]) -> str:
    """Return the marker for a task name and its field values."""
    return f"{BEGIN}{json.dumps({'task': task, **written})}]"


def read(description: str) -> dict[str, Any] | None:
    """Return the marker's values, including ``task``, or None if it is missing or corrupt."""
    found = _LINE.search(description)
    if found is None:
        return None
    try:
        values = json.loads(found[1])
    except ValueError:
        return None
    return values if isinstance(values.get("task"), str) else None


def replace(description: str, task: str, written: Mapping[str, Any]) -> str:
    """Replace the marker and keep the rest of the description."""
    return _LINE.sub(lambda found: line(task, written), description, count=1)
