"""What the processes of these tests do."""

from __future__ import annotations

import os
import signal
from typing import Any

from django.core.management import call_command

from tests.contrib.liteworks.files import SMALL_CHUNK, send_email
from tests.races.child import Part
from vtrr_django.contrib.liteworks import importer
from vtrr_django.contrib.liteworks.importer import Importer


def import_and_die(part: Part, *, file: str, step: str, batch: int) -> None:
    """Take a file over, and be killed at a step of one of its batches."""
    importer.CHUNK = SMALL_CHUNK
    part.queue.handler(send_email)
    calls = 0
    real = getattr(Importer, step)

    def deadly(*args: Any, **kwargs: Any) -> Any:
        nonlocal calls
        calls += 1
        if calls == batch:
            os.kill(os.getpid(), signal.SIGKILL)
        return real(*args, **kwargs)

    setattr(Importer, step, deadly)
    call_command("vtrr_import_liteworks", file, queue=part.queue.name, apply=True)
