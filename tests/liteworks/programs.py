"""Run the console script and Python programs in an empty directory, without Django settings.

Each gets a new interpreter, because these tests cover what an installed package does on import.
"""

import sys
import textwrap
from contextlib import ExitStack
from pathlib import Path

from tests import launcher
from tests.api.server import announced_url

VTRR = str(Path(sys.executable).with_name("vtrr"))

IMPORTS = """
import time
from dataclasses import dataclass

from vtrr_django.liteworks import Discard, Liteworks, RetryPolicy, Snooze, Worker, serve

@dataclass
class SendEmail:
    to: str

def send_email(message: SendEmail):
    print(message.to, flush=True)
"""


class Programs(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.data = folder / "data"

    def start(self, *arguments, **env):
        env = {"DJANGO_SETTINGS_MODULE": None, **env}
        return self.enter_context(
            launcher.start("-W", "error", *arguments, env=env, cwd=self.folder, fresh=True)
        )

    def python(self, code, **env):
        return self.start("-c", IMPORTS + textwrap.dedent(code), **env)

    def output(self, code, **env):
        """Run a program to its end and return the lines that it printed."""
        result = self.python(code, **env).end()
        assert result.status == 0, result.err
        return result.out.splitlines()

    def serve(self, *arguments, **env):
        """Start ``vtrr serve`` and return the process and its URL."""
        process = self.start(VTRR, "serve", "--port", "0", *arguments, **env)
        return process, announced_url(process)

    def queue_files(self):
        return sorted(path.name for path in self.data.glob("*.db"))
