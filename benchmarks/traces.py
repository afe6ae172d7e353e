"""Workloads of ``arrival,tenant,seconds``: read or generate one, and summarize how it ran."""

from __future__ import annotations

import csv
import math
import random
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple, TextIO

from benchmarks.results import BenchmarkFailed

LONE, LIGHT, HEAVY = "light tenants' lone jobs", "all light tenants' jobs", "heavy tenants' jobs"

_THOUSANDS = re.compile(r"[-+]?[1-9]\d{0,2}\.\d{3}")


class Job(NamedTuple):
    """One row of a trace. Times are seconds."""

    arrival: float
    tenant: str
    seconds: float


class Played(NamedTuple):
    """When a job was sent, started and ended."""

    tenant: str
    sent: float
    started: float
    ended: float


def read(path: Path, every: int = 1) -> list[Job]:
    """Read a CSV file, and keep each tenant's first job and then one in ``every``."""
    try:
        with path.open(newline="", encoding="utf-8-sig") as file:
            jobs = sorted(_read_jobs(file, path), key=_time)
    except UnicodeError:
        raise BenchmarkFailed(f'Save {path} as "CSV UTF-8".') from None
    except (OSError, csv.Error) as error:
        raise BenchmarkFailed(f"Could not read {path}: {error}") from error
    if not jobs:
        raise BenchmarkFailed(f"{path} has no jobs.")
    kept, seen = [], Counter[str]()
    for job in jobs:
        if seen[job.tenant] % every == 0:
            kept.append(job._replace(arrival=job.arrival - jobs[0].arrival))
        seen[job.tenant] += 1
    return kept


def _read_jobs(file: TextIO, path: Path) -> Iterator[Job]:
    delimiter = max(",;\t", key=file.readline().count)  # It depends on the spreadsheet's language.
    file.seek(0)
    reader = csv.reader(file, delimiter=delimiter, skipinitialspace=True, strict=True)
    columns = [cell.strip().lower() for cell in next(reader, [])]
    if not set(Job._fields) <= set(columns):
        raise BenchmarkFailed(f"{path} must start with the header arrival,tenant,seconds.")
    for cells in reader:
        row = dict.fromkeys(columns, "") | dict(zip(columns, map(str.strip, cells), strict=False))
        where = f"{path}, line {reader.line_num}"
        if any(map(str.strip, cells[len(columns) :])):
            raise BenchmarkFailed(
                f"{where}: The row has more values than the header has columns. Put quotes around "
                f"a value that contains {delimiter!r}."
            )
        if delimiter == ";":  # Spreadsheets use it where the decimal separator is a comma.
            row |= {name: _with_point(row[name], where) for name in ("arrival", "seconds")}
        if any(row.values()):  # They also save empty rows.
            yield _parse(row, where)


def _with_point(number: str, where: str) -> str:
    if _THOUSANDS.fullmatch(number):
        raise BenchmarkFailed(
            f"{where}: {number!r} is ambiguous in a file with semicolons. Write "
            f"{number.replace('.', '')} or {number.replace('.', ',')}."
        )
    return number.replace(",", ".")


def _parse(row: dict[str, str], where: str) -> Job:
    try:
        job = Job(float(row["arrival"]), row["tenant"], float(row["seconds"]))
    except ValueError:
        raise BenchmarkFailed(
            f"{where}: Times must be numbers of seconds, such as 1.5, "
            f"not {row['arrival']!r} and {row['seconds']!r}."
        ) from None
    if not (math.isfinite(job.arrival) and 0 <= job.seconds < math.inf):
        raise BenchmarkFailed(f"{where}: Times must be finite, and seconds must not be negative.")
    return job


def _time(job: Job) -> float:
    return job.arrival


def generate(slots: int, span: float) -> list[Job]:
    """Three tenants send bursts of five-minute jobs, and 200 others send single 30-second jobs."""
    dice, jobs = random.Random(1), []
    for burst in range(6):
        at, work = span * burst / 8, slots * span / 7
        while work > 0:
            jobs.append(Job(at, f"heavy {burst % 3}", min(span, dice.lognormvariate(5.7, 0.5))))
            work -= jobs[-1].seconds
    for _ in range(max(5, round(span / 90))):
        tenant, seconds = f"light {dice.randrange(200)}", dice.lognormvariate(3.4, 0.7)
        jobs.append(Job(dice.uniform(0, span), tenant, seconds))
    return sorted(jobs, key=_time)


def kinds(jobs: Sequence[Job]) -> dict[str, list[int]]:
    """Return the indexes of each kind of job.

    A light tenant brings under 1% of the work. Its job is lone if, on unlimited slots, it would
    overlap no earlier job of that tenant.
    """
    work: defaultdict[str, float] = defaultdict(float)
    for job in jobs:
        work[job.tenant] += job.seconds
    most, busy_until = sum(work.values()) / 100, dict.fromkeys(work, 0.0)
    found: dict[str, list[int]] = {LONE: [], LIGHT: [], HEAVY: []}
    for index, (arrival, tenant, seconds) in enumerate(jobs):
        found[LIGHT if work[tenant] < most else HEAVY].append(index)
        if work[tenant] < most and arrival >= busy_until[tenant]:
            found[LONE].append(index)
        busy_until[tenant] = max(busy_until[tenant], arrival + seconds)
    return {kind: indexes for kind, indexes in found.items() if indexes}


def busy_while_waiting(played: Sequence[Played], slots: int) -> float:
    """Return the part of the slots that was in use while any job was waiting."""
    changes = sorted(
        change
        for job in played
        for change in ((job.sent, 1, 0), (job.started, -1, 1), (job.ended, 0, -1))
    )
    waiting, running, used, offered = 0, 0, 0.0, 0.0
    for (at, more_waiting, more_running), (until, *_) in pairwise(changes):
        waiting, running = waiting + more_waiting, running + more_running
        if waiting > 0:
            used, offered = used + running * (until - at), offered + slots * (until - at)
    return used / offered


def seconds_by_tenant(played: Sequence[Played], start: float, end: float) -> dict[str, float]:
    """Return how long each tenant's jobs ran between two times."""
    used: defaultdict[str, float] = defaultdict(float)
    for job in played:
        used[job.tenant] += max(0.0, min(job.ended, end) - max(job.started, start))
    return used
