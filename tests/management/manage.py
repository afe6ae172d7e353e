"""Run management commands, in this process or in another one."""

import io
import json
import os
from pathlib import Path

from django.core.management import call_command

from tests import launcher
from tests.launcher import ROOT, Ended

WORKER_SETTINGS = "tests.management.worker_settings"


def environment(vtrr=None, env=None, settings="tests.management.settings"):
    variables = {} if vtrr is None else {"VTRR_TEST_SETTINGS": json.dumps(vtrr)}
    return {"DJANGO_SETTINGS_MODULE": settings, **variables, **(env or {})}


def manage(folder, *arguments, **options) -> launcher.Process:
    """Start ``manage.py`` in a folder. The options are those of :func:`environment`."""
    command = ("-W", "error", ROOT / "manage.py", *arguments)
    return launcher.start(*command, env=environment(**options), cwd=folder)


def run(folder, *arguments, **options) -> Ended:
    with manage(folder, *arguments, **options) as process:
        return process.end()


def start_worker(folder, *arguments, **options) -> launcher.Process:
    """Start ``manage.py vtrr_worker``. Each of its processes is a new interpreter."""
    return manage(folder, "vtrr_worker", *arguments, settings=WORKER_SETTINGS, **options)


def run_burst(folder, *arguments, **options) -> Ended:
    with start_worker(folder, "--burst", *arguments, **options) as process:
        return process.end()


def call_worker(*arguments, settings=WORKER_SETTINGS, cwd=ROOT, **options) -> launcher.Process:
    """Call ``vtrr_worker`` from a script. That starts no new interpreters, so it is much faster."""
    script = (
        "import sys, django.core.management; django.setup(); "
        "django.core.management.call_command('vtrr_worker', *sys.argv[1:])"
    )
    env = environment(settings=settings, **options)
    return launcher.start("-W", "error", "-c", script, *arguments, env=env, cwd=cwd)


def call(name, *arguments, **options):
    """Run a command in this process, and return what it printed."""
    out = io.StringIO()
    call_command(name, *arguments, stdout=out, **options)
    return out.getvalue()


def is_running(pid):
    try:
        # An orphan stays a zombie in a container whose first process doesn't collect it.
        os.kill(pid, 0)
        stat = Path(f"/proc/{pid}/stat")
        return not stat.exists() or ") Z " not in stat.read_text()
    except (ProcessLookupError, FileNotFoundError):
        return False
