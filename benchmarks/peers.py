"""A separate virtual environment for the libraries to compare with."""

from __future__ import annotations

import shutil
import subprocess
import sys
import venv
from importlib import metadata
from pathlib import Path

import django

from benchmarks.results import BenchmarkFailed

ROOT = Path(__file__).resolve().parent.parent
CACHE = ROOT / ".bench-venv"
PIP_SECONDS = 180


def python() -> Path:
    """Return the peers' interpreter, creating its environment if necessary.

    It has the same versions of Python, Django and the database drivers as this one.
    """
    wanted = _requirements()
    home = CACHE / f"python-{sys.version_info[0]}.{sys.version_info[1]}"
    interpreter, stamp = home / "bin" / "python", home / "made-of"
    made_of = "\n".join([sys.version, *wanted])
    if stamp.is_file() and stamp.read_text() == made_of and interpreter.exists():
        return interpreter
    print(f"Installing {', '.join(wanted)} in {home.relative_to(ROOT)} ...", flush=True)
    shutil.rmtree(home, ignore_errors=True)
    try:
        venv.create(home, with_pip=True)
        (CACHE / ".gitignore").write_text("*\n")
        subprocess.run(  # noqa: S603 - our own interpreter and our own list
            [interpreter, "-m", "pip", "--no-input", "-qq", "install", *wanted],
            check=True,
            timeout=PIP_SECONDS,
            capture_output=True,
            text=True,
        )
    except subprocess.CalledProcessError as error:
        raise BenchmarkFailed(f"pip could not install the peers: {error.stderr.strip()}") from error
    except (OSError, subprocess.TimeoutExpired) as error:
        raise BenchmarkFailed(f"The peers could not be installed: {error}") from error
    stamp.write_text(made_of)
    return interpreter


def _requirements() -> list[str]:
    wanted = [f"Django=={django.__version__}", "django-tasks-db>=0.13,<0.14"]
    wanted += ["huey~=3.5.0", "procrastinate~=3.10.0", "pgqueuer[asyncpg]~=1.6.0", "awa-pg~=0.6.9"]
    if sys.version_info >= (3, 12):
        wanted.append("django-ox~=1.9.0")
    if django.VERSION < (6, 0):
        wanted.append("django-tasks>=0.12,<0.13")  # Django's own Tasks come with 6.0
    else:
        wanted.append("dj-queue~=0.14.2")
    for driver in ("psycopg", "psycopg-binary", "mysqlclient", "PyMySQL", "redis", "hiredis"):
        try:
            wanted.append(f"{driver}=={metadata.version(driver)}")
        except metadata.PackageNotFoundError:
            continue
    return wanted
