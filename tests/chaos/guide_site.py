"""Build the project of the guide "Redis and Celery", and run its processes."""

import itertools
import os
import re
import signal
import sys
import time
from contextlib import ExitStack, suppress

from tests.docs.pages import blocks
from tests.docs.project import add_files, python, shell, start

GUIDE = "guides/redis-and-celery"
CRON_SECONDS = 60
REDIS_DATABASE = 3

MODELS = """
class Document(models.Model):
    name = models.CharField(max_length=100, primary_key=True)
    digest = models.CharField(max_length=64)

class Upload(models.Model):
    number = models.IntegerField(primary_key=True)
    content = models.BinaryField()
"""
ATOMIC_APP = "from tests.chaos import guide_atomic_app\n"
ATOMIC_URLS = """
urlpatterns += [path("atomic/<int:number>/", guide_atomic_app.upload)]
urlpatterns += [path("operate/", guide_atomic_app.operate)]
"""
TUTORIAL_TASK_BODY = 'print(f"Processing {filename} for {current_tenant()}")'
TASK_BODY = "from tests.chaos.guide_workload import process_file\n    process_file(filename)"


def build_project(folder, database, jobs_redis, broker, lease_seconds):
    """Follow the tutorial and the guide. Change the addresses, lease and task, and add views."""
    _install, create, *_ = blocks("tutorial/first-project", "console")
    shell(folder, create)
    project = folder / "mysite"
    add_files(project, "tutorial/first-project")
    add_files(project, "tutorial/views-and-admin")
    add_files(project, GUIDE, without="django_celery_beat")
    (project / ".venv").symlink_to(sys.prefix)

    settings = project / "mysite/settings.py"
    _replace(settings, f"redis://127.0.0.1:6379/{REDIS_DATABASE}", jobs_redis.url(REDIS_DATABASE))
    _replace(settings, "redis://127.0.0.1:6379/0", broker.url(0))
    assert ":6379/" not in settings.read_text(), "The guide has a new Redis address."
    _append(settings, f'VTRR["QUEUES"]["default"]["LEASE_SECONDS"] = {lease_seconds}\n')
    _append(settings, f'DATABASES["default"] = {database!r}\n')
    _replace(project / "uploads/tasks.py", TUTORIAL_TASK_BODY, TASK_BODY)
    _append(project / "uploads/models.py", MODELS)
    _append(project / "uploads/tasks.py", ATOMIC_APP)
    _append(project / "mysite/urls.py", ATOMIC_APP + ATOMIC_URLS)
    # Otherwise, gunicorn creates a socket in the home folder.
    _append(project / "gunicorn.conf.py", "control_socket_disable = True\n")

    python(project, "manage.py", "makemigrations", "uploads")
    python(project, "manage.py", "migrate")
    return project


def _replace(path, old, new):
    text = path.read_text()
    assert old in text, f"The manual no longer puts {old} in {path.name}."
    path.write_text(text.replace(old, new))


def _append(path, code):
    with path.open("a") as file:
        file.write(code)


class Site:
    """The project's processes. Closing it kills them, and saves their output in ``logs``."""

    def __init__(self, project, journal):
        self._project = project
        self._journal = journal
        self._logs = project.parent / "logs"
        self._logs.mkdir()
        self._stack = ExitStack()
        self._worker_numbers = itertools.count(1)
        self._cron = None
        self._cron_due_at = time.monotonic()

    def close(self):
        self._stack.close()

    def _start(self, name, *arguments):
        process = start(self._project, *arguments, fresh=True)
        self._stack.callback(self._save_log, name, process)
        return self._stack.enter_context(process)

    def _save_log(self, name, process):
        (self._logs / f"{name}-{process.pid}.log").write_text(process.out + process.err)

    def start_web_server(self):
        """Return gunicorn's process and its URL."""
        options = ("--bind", "127.0.0.1:0", "--workers", "4")
        server = self._start("gunicorn", "-m", "gunicorn", *options, "mysite.wsgi")
        server.wait_for("Booting worker")
        return server, re.search(r"Listening at: (\S+)", server.err)[1]

    def start_worker(self):
        """Start the command of the guide's systemd service."""
        [unit] = [one for one in blocks(GUIDE, "ini") if "mysite-celery.service" in one]
        command = re.search(r"ExecStart=/srv/mysite/.venv/bin/(.*)", unit)[1].split()
        name = f"worker-{next(self._worker_numbers)}"
        return self._start(name, "-m", *command, "--hostname", f"{name}@chaos", "-l", "INFO")

    @staticmethod
    def stop_worker(worker):
        """SIGKILL whatever is left of a worker, as systemd does when its main process exits."""
        worker.kill()
        with suppress(ProcessLookupError):  # No process was left.
            os.killpg(worker.pid, signal.SIGKILL)

    def start_function(self, function):
        """Call a function of ``guide_workload`` in the project's shell."""
        code = f"import {function.__module__} as workload; workload.{function.__name__}()"
        return self._start(function.__name__, "manage.py", "shell", "-v0", "-c", code)

    def tick_cron(self):
        """Record the end of the crontab's command, and start it again once a minute."""
        if self._cron and not self._cron.running:
            self._journal.say("cron ended", self._cron.exitcode, self._cron.out + self._cron.err)
            self._cron = None
        if not self._cron and time.monotonic() >= self._cron_due_at:
            [line] = blocks(GUIDE, "text")
            command = line.split(maxsplit=5)[-1].replace("/srv/mysite", str(self._project))
            self._journal.say("cron began", time.time())
            self._cron = self._start("cron", os.execv, "/bin/sh", ["sh", "-c", command])
            self._cron_due_at += CRON_SECONDS
