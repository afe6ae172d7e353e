"""One queue, and the processes that run its jobs under any runner."""

import json

import pytest

from tests import launcher, ports
from tests.contract.jobs import put
from tests.management.manage import call_worker, environment, manage
from tests.races.waiting import until
from tests.relay import Relay

PROJECT = "tests.deployments.project"
SECRET = "a secret that only these tests use"


def runners(*names, slow=()):
    """Run a test under "command", "worker" (no parent), "triggers", "fair" or "remote"."""
    slow = [pytest.param(name, marks=pytest.mark.slow) for name in slow]
    return pytest.mark.parametrize("runner", [*names, *slow])


class Site:
    def __init__(self, store, queue, runner, folder, env, stack):
        self.store, self.queue, self.runner, self.folder = store, queue, runner, folder
        self._env, self._stack, self._processes = env, stack, []
        if runner == "remote":
            self._port = ports.claim_port()
            stack.callback(ports.give_back, self._port)
            self._keep(manage(folder, "vtrr_serve", f"--port={self._port}", env=env))

    @staticmethod
    def environment(vtrr, **variables):
        env = {f"VTRR_TEST_{name.upper()}": value for name, value in variables.items()}
        return environment({**vtrr, "SECRET": SECRET}, env, f"{PROJECT}.settings")

    def _keep(self, process):
        self._processes.append(self._stack.enter_context(process))
        return process

    def relay(self):
        """Return a relay to whatever a worker connects to."""
        if self.runner == "remote":
            return self._stack.enter_context(Relay("127.0.0.1", self._port))
        return self._stack.enter_context(Relay.to_service(self.store.name))

    def start_worker(self, relay=None, *, login=None, slots=1, processes=1):
        env = self._env | (relay.environment if relay else {})
        env |= {"VTRR_TEST_LOGIN": json.dumps(login.settings)} if login else {}
        options = ["-v3", f"--concurrency={slots}", f"--processes={processes}"]
        if self.runner == "command":
            return self._keep(manage(self.folder, "vtrr_worker", *options, env=env))
        if self.runner == "worker":
            return self._keep(call_worker(*options, env=env))
        if self.runner == "remote":
            url = f"http://127.0.0.1:{relay.port if relay else self._port}"
            seconds = int(self.queue.config.lease_seconds)
            command = [f"{PROJECT}.jobs", self.queue.name, url, SECRET, seconds]
        else:
            command = ["celery", "-A", f"{PROJECT}.celery", "worker", f"-c{slots}", "-lDEBUG"]
            command += ["--without-mingle", "--without-gossip"]
        return self._keep(launcher.start("-m", *command, env=env))

    def enqueue(self, task="wait", tenant="a", **fields):
        if self.runner != "fair":
            payload = '{"args":[],"kwargs":{}}'
            return put(self.queue.engine, tenant, task_name=task, payload=payload, **fields)[0]
        before = self.store.live(self.queue.name).keys()
        ended = launcher.run("-m", f"{PROJECT}.celery", task, env=self._env)
        assert ended.status == 0, ended.err
        return next(iter(self.store.live(self.queue.name).keys() - before))

    def events(self, name):
        path = self.folder / name
        return list(map(json.loads, path.read_text().splitlines())) if path.exists() else []

    def log(self):
        return "\n".join(process.out + process.err for process in self._processes)

    def until(self, condition):
        return until(condition, self.log, 60)

    def wait_for_starts(self, count):
        self.until(lambda: len(self.events("started")) >= count)

    def finish(self, job_id):
        """Let the running jobs end, and return the final state of one job."""
        (self.folder / "go").touch()
        self.until(lambda: self.queue.engine.job(job_id) is None)
        return self.queue.find(job_id)
