"""Short ways to say what most of these tests say."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
from django.core.management import CommandError

from tests.contract.stores import Store
from tests.contrib.liteworks.files import File
from tests.management import manage
from tests.management.output import numbers
from vtrr_django import Queue
from vtrr_django.models import ImportedJob


def call(file: File | Path | str, *arguments: str) -> str:
    path = file.path if isinstance(file, File) else file
    return manage.call("vtrr_import_liteworks", str(path), *arguments)


def apply(file: File, *arguments: str) -> str:
    return call(file, "--apply", *arguments)


def refusal(file: File | Path | str, *arguments: str) -> str:
    with pytest.raises(CommandError) as error:
        call(file, "--apply", *arguments)
    return str(error.value)


def drain(queue: Queue) -> list[Any]:
    """Run everything that is ready; return the jobs in order."""
    queue.reclaim()
    done: list[Any] = []
    while leased := queue.lease(50):
        assert all(queue.ack(job) for job in leased)
        done += leased
    return done


def imported(queue: Queue) -> set[str]:
    rows = ImportedJob.objects.using(queue.config.database).filter(queue=queue.name)
    return set(rows.values_list("job_id", flat=True))


def is_empty(store: Store, queue: Queue) -> bool:
    history = store.history(queue.name)
    return not (store.live(queue.name) or any(history.values()) or imported(queue))


def counts(output):
    """Return the numbers of waiting, failed and completed jobs in the command's summary."""
    return numbers(output.splitlines()[-1])


def rejected(error):
    """Return the table and number of each row that an error message lists."""
    return [(table, int(row)) for table, row in re.findall(r"(\w*jobs),? row (\d+)", error)]
