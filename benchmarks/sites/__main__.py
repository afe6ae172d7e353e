"""The child process. It reads calls and writes results as JSON lines."""

from __future__ import annotations

import importlib
import json
import os
import sys
import traceback
from typing import Any

import django
from django.conf import settings


def main() -> None:
    replies = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # Keep the output of commands out of the results.
    django.setup()
    site = importlib.import_module(f"benchmarks.sites.{settings.SITE}")
    for line in sys.stdin:
        function, arguments = json.loads(line)
        reply: dict[str, Any]
        try:
            reply = {"result": getattr(site, function)(**arguments)}
        except Exception as error:  # noqa: BLE001 - it is returned to the parent
            traceback.print_exc()
            reply = {"error": f"{type(error).__name__}: {error}"}
        replies.write(json.dumps(reply) + "\n")
        replies.flush()


main()
