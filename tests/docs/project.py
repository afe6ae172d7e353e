"""Follow a page of the manual in a Django project, as a reader would."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import django

from tests import launcher
from tests.docs.pages import CODE_BLOCK, ROOT, blocks, read

IMPORTS = """
from django.conf import settings
from django.contrib.auth.models import User
from django.test import Client, override_settings
from uploads.tasks import *
from vtrr_django.testing import fire_schedule, run_jobs
client = Client(headers={"host": "localhost"})

def scrape():
    from base64 import b64encode
    header = "Basic " + b64encode(b"vtrr:a secret").decode()
    with override_settings(VTRR={**getattr(settings, "VTRR", {}), "SECRET": "a secret"}):
        return client.get("/metrics/", headers={"authorization": header}).text
"""


def environment():
    return {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
        "PYTHONUNBUFFERED": "1",
    }


def shell(folder, script):
    result = subprocess.run(
        ["sh", "-ec", script],
        cwd=folder,
        env=environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=120,
        check=False,
    )
    assert result.returncode == 0, result.stdout
    return result.stdout


def start(project, *arguments, **options):
    env = dict.fromkeys(os.environ) | environment()
    return launcher.start(*arguments, cwd=project, env=env, **options)


def python(project, *arguments):
    """Like :func:`shell` for one Python command, but much faster."""
    with start(project, *arguments) as process:
        status, out, err = process.end()
    assert status == 0, out + err
    return out + err


def run_code(project, code):
    """Run code in the project's shell, with its tasks and a test client."""
    (project / "examples.py").write_text(IMPORTS + code)
    return python(project, "manage.py", "shell", "-v0", "-c", "import examples")


def run_commands(project, block):
    """Run a console block that only has Python commands, and return their output."""
    commands = re.split(r"^python ", block, flags=re.MULTILINE)[1:]
    return "".join(python(project, *shlex.split(command)) for command in commands)


def add_files(project, page, without=None):
    """Append each block that starts with a file name to that file. Return the other Python.

    Blocks that contain the text ``without`` are skipped.
    """
    snippets = ""
    for language, code in CODE_BLOCK.findall(read(page)):
        if without and without in code:
            continue
        if django.VERSION < (6, 0):
            code = code.replace("django.tasks", "django_tasks")  # noqa: PLW2901
        if name := re.match(r"(?:#|<!--) (\S+\.(?:py|html))\b", code):
            (project / name[1]).parent.mkdir(exist_ok=True)
            with (project / name[1]).open("a") as file:
                file.write(code)
        elif language == "python":
            snippets += code
    return snippets


def append(path, text):
    with path.open("a") as file:
        file.write(f"\n{text}\n")


def use_server(project, server):
    settings = project / "mysite/settings.py"
    settings.write_text(settings.read_text().replace(":6379/", f":{server.port}/"))


def use_redis_and_celery(project, server):
    add_files(project, "guides/redis-and-celery", without="django_celery_beat")
    use_server(project, server)


def celery_worker(project, *options):
    command = "-m celery -A mysite worker --concurrency 2 --without-mingle"
    return start(project, *command.split(), *options, preload="celery.bin.celery")


def assert_documented_output(page, output):
    """Check that the lines of the page's text block are in the output, in that order."""
    [expected] = blocks(page, "text")
    pattern = ".*".join(rf"{re.escape(line)}\b" for line in re.findall(r"\w.*\w", expected))
    assert re.search(pattern, output, re.DOTALL), output
