"""The users of the ``guide`` scenario, who upload files over HTTP."""

import hashlib
import itertools
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from queue import Empty, SimpleQueue

from tests.chaos.guide_atomic_ledger import KINDS
from tests.chaos.guide_workload import PASSWORD, USERS
from tests.races.waiting import WAIT_TIMEOUT

BACKLOG = 100
ATOMIC_UPLOADS_PER_SECOND = 40
SLOW_UPLOADS_PER_SECOND = 10
"""The rate while the backlog is long, which lets the workers catch up after a fault."""

KIND_WEIGHTS = (6, 1, 2)
ROLLBACK_CHANCE = 0.15


class _Threads:
    """Runs each function in a thread. They must return once ``_stopped`` is set."""

    def __init__(self, functions):
        self._stopped = threading.Event()
        self._executor = ThreadPoolExecutor(len(functions))
        self._futures = [*map(self._executor.submit, functions)]

    def check(self):
        """Raise a thread's exception, if one has failed."""
        for future in self._futures:
            if future.done():
                future.result()

    def close(self):
        self._stopped.set()
        self._executor.shutdown()
        self.check()


class Uploader(_Threads):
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
        super().__init__([self._run])

    def _run(self):
        with ExitStack() as stack:
            clients = [stack.enter_context(logged_in(self._url, user)) for user in USERS]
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


class AtomicUploader(_Threads):
    """One thread for each user, which posts to ``guide_atomic_app`` and waits for the response."""

    def __init__(self, url, journal, backlog, seed):
        self._url = url
        self._journal = journal
        self._backlog = backlog
        self._numbers = itertools.count()
        self._kills = SimpleQueue()
        super().__init__([partial(self._run, user, f"{seed}-{user}") for user in USERS])

    def request_kill(self, kind, point):
        """Make an upload of this kind kill its web process at that point."""
        self._kills.put((kind, point))

    def _run(self, user, seed):
        rng, due_at = random.Random(seed), 0
        with logged_in(self._url, user) as client:
            while not self._stopped.wait(max(0, due_at - time.monotonic())):
                is_behind = self._backlog() >= BACKLOG
                rate = SLOW_UPLOADS_PER_SECOND if is_behind else ATOMIC_UPLOADS_PER_SECOND
                due_at = time.monotonic() + len(USERS) / rate
                [kind] = rng.choices(KINDS, KIND_WEIGHTS)
                rolls_back, point = rng.random() < ROLLBACK_CHANCE, ""
                with suppress(Empty):
                    (kind, point), rolls_back = self._kills.get_nowait(), False
                form = {"kind": kind, "rolls_back": rolls_back, "kill": point}
                status = self._upload(client, user, form, b"%PDF" + rng.randbytes(2000))
                if point and status:  # For example, the process left the push to a worker.
                    self.request_kill(kind, point)

    def _upload(self, client, user, form, content):
        import httpx

        number, started, status = next(self._numbers), time.monotonic(), None
        self._journal.say("sent", number, user, form["kind"], form["rolls_back"])
        with suppress(httpx.NetworkError, httpx.RemoteProtocolError):  # The process was killed.
            files = {"file": (f"{number}.pdf", content)}
            status = client.post(f"/atomic/{number}/", data=form, files=files).status_code
        self._journal.say("answered", number, status, time.monotonic() - started)
        return status


@contextmanager
def logged_in(url, user):
    import httpx

    with httpx.Client(base_url=url, timeout=WAIT_TIMEOUT, trust_env=False) as client:
        client.get("/admin/login/").raise_for_status()
        form = {"username": user, "password": PASSWORD}
        headers = {"X-CSRFToken": client.cookies["csrftoken"]}
        response = client.post("/admin/login/", data=form, headers=headers)
        assert response.status_code == 302, response.text
        client.headers["X-CSRFToken"] = client.cookies["csrftoken"]  # Logging in changes the token.
        yield client
