"""The users of the ``guide`` scenario, who upload files over HTTP."""

import hashlib
import itertools
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from tests.chaos.guide_workload import PASSWORD, USERS
from tests.races.waiting import WAIT_TIMEOUT

BACKLOG = 100


class Uploader:
    """A thread in which logged-in users upload files. It pauses while ``lock`` is held.

    They send many files while ``backlog()`` is short. Otherwise they send single files, more slowly
    than the workers run them, so that uploads meet every outage.
    """

    def __init__(self, url, journal, backlog, seed):
        self.lock = threading.Lock()
        self._url = url
        self._journal = journal
        self._backlog = backlog
        self._rng = random.Random(seed)
        self._file_numbers = itertools.count()
        self._stopped = threading.Event()
        self._executor = ThreadPoolExecutor(1)
        self._future = self._executor.submit(self._run)

    def check(self):
        """Raise the thread's exception, if it has failed."""
        if self._future.done():
            self._future.result()

    def close(self):
        self._stopped.set()
        self._executor.shutdown()
        self.check()

    def _run(self):
        import httpx

        with ExitStack() as stack:
            clients = []
            for user in USERS:
                client = httpx.Client(base_url=self._url, timeout=WAIT_TIMEOUT, trust_env=False)
                clients.append(stack.enter_context(client))
                _log_in(client, user)
            while not self._stopped.wait(0.5):
                count = self._rng.randint(5, 30) if self._backlog() < BACKLOG else 1
                with self.lock:
                    self._upload(self._rng.choice(clients), count)

    def _upload(self, client, count):
        import httpx

        contents = {
            f"{next(self._file_numbers)}.pdf": b"%PDF" + self._rng.randbytes(2000)
            for _ in range(count)
        }
        files = [("files", (name, content)) for name, content in contents.items()]
        try:
            response = client.post("/upload/", files=files)
        except httpx.TransportError as error:
            self._journal.say("refused", repr(error), time.time())
            return
        if response.status_code != 200:
            self._journal.say("refused", response.status_code, time.time())
            return
        jobs = {
            job_id: [name, hashlib.sha256(contents[name]).hexdigest()]
            for job_id, name in zip(response.json()["jobs"], contents, strict=True)
        }
        self._journal.say("accepted", jobs, time.time())


def _log_in(client, user):
    client.get("/admin/login/").raise_for_status()
    form = {"username": user, "password": PASSWORD}
    headers = {"X-CSRFToken": client.cookies["csrftoken"]}
    response = client.post("/admin/login/", data=form, headers=headers)
    assert response.status_code == 302, response.text
    client.headers["X-CSRFToken"] = client.cookies["csrftoken"]  # Logging in changes the token.
