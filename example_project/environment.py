"""Read the environment variables that ``settings.py`` lists. This works before Django is set up."""

from __future__ import annotations

import contextlib
import os
import secrets
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
REDIS_VARIABLE = "VTRR_EXAMPLE_REDIS"
REDIS_FILE = "redis-url"


def engine() -> str:
    """Return the queue's ``ENGINE``."""
    return os.environ.get("VTRR_ENGINE") or "orm"


def data_dir() -> Path:
    """Return the data folder. Each engine has its own, because uploads refer to their jobs."""
    if folder := os.environ.get("VTRR_EXAMPLE_DATA"):
        return Path(folder).absolute()
    default = ROOT / ".example-data"
    return default / "redis" if engine() == "redis" else default


def redis_url() -> str:
    """Return the configured Redis URL, or the one that ``make serve`` used last."""
    with contextlib.suppress(FileNotFoundError):
        return os.environ.get(REDIS_VARIABLE) or (data_dir() / REDIS_FILE).read_text("utf-8")
    return "redis://127.0.0.1:6379/15"


def secret_key(path: Path) -> str:
    """Return the key in ``path``. Create it first if necessary, readable only by its owner."""
    if not path.exists():
        with tempfile.NamedTemporaryFile("w", dir=path.parent) as draft:
            draft.write(secrets.token_urlsafe(50))
            draft.flush()
            # A link never replaces a file, so processes that start together agree on one key.
            with contextlib.suppress(FileExistsError):
                os.link(draft.name, path)
    return path.read_text("ascii")
