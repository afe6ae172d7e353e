"""A project with its own Redis, whose processes reach the database through a relay."""

import json
from contextlib import closing

from django.db import connections

from tests import launcher
from tests.races.journal import Journal
from tests.races.waiting import until
from tests.relay import Link, Relay
from vtrr_django import get_queue

PROJECT = "tests.outages.project"


class Site:
    """``runner`` is "vtrr_worker" or "celery". The test's own process has a direct connection."""

    def __init__(self, runner, alias, folder, redis, stack):
        self.runner, self.folder, self.redis = runner, folder, redis
        self._alias, self._stack, self._processes = alias, stack, []
        self.journal = stack.enter_context(closing(Journal(folder / "journal")))
        own = connections[alias].settings_dict
        self.database = {name: own[name] for name in ("ENGINE", "USER", "PASSWORD", "OPTIONS")}
        self.database |= {"NAME": str(own["NAME"]), "HOST": own["HOST"], "PORT": own["PORT"]}
        self.relay = None if alias == "default" else self.new_relay()
        self.settings = {"FOLDER": str(folder), "CELERY_BROKER_URL": redis.url(0)}

    def configure(self, settings, queues):
        own = {
            name: {"ENGINE": "redis", "URL": self.redis.url(3)} | queues[name] for name in queues
        }
        settings.VTRR = {"QUEUES": {name: own[name] | {"DATABASE": self._alias} for name in own}}
        for name in own.keys() - {"fair"} if self.runner == "celery" else ():
            own[name]["CELERY_QUEUE"] = name
        self.settings["VTRR"] = {"QUEUES": own}
        self.queue = get_queue(next(iter(queues)))

    def new_relay(self):
        return self._stack.enter_context(Relay(self.database["HOST"], self.database["PORT"]))

    def database_down(self):
        """Begin an outage. A Redis that is new to the database would start no job during it."""
        names = list(self.settings["VTRR"]["QUEUES"])
        self.shell(f"for name in {names!r}: get_queue(name).engine.verify()")
        return self.relay.down(Link.cut)

    def start(self, *command, relay=None, **options):
        relay = relay or self.relay
        default = self.database | ({"HOST": "127.0.0.1", "PORT": relay.port} if relay else {})
        databases = {"default": default, **self.settings.get("DATABASES", {})}
        env = {
            "DJANGO_SETTINGS_MODULE": f"{PROJECT}.settings",
            "VTRR_TEST_OUTAGE": json.dumps(self.settings | {"DATABASES": databases}),
        }
        process = launcher.start(*command, env=env | options.pop("env", {}), **options)
        self._processes.append(self._stack.enter_context(process))
        return process

    def manage(self, *arguments):
        return self.start("-m", "django", *arguments).end()

    def worker(self, *arguments, processes=1, **options):
        # On MariaDB, Django 6.1's own checks need every database.
        options["env"] = {"CELERY_SKIP_CHECKS": "1", **options.get("env", {})}
        if self.runner == "vtrr_worker":
            command = ["django", "vtrr_worker", "--skip-checks", f"--processes={processes}"]
            return self.start("-m", *command, *arguments, **options)
        names = ",".join(
            "celery" if one == "fair" else one for one in self.settings["VTRR"]["QUEUES"]
        )
        command = ["celery", "-A", f"{PROJECT}.celery", "worker", "-Q", names, f"-c{processes}"]
        command += ["-lINFO", "--without-mingle", "--without-gossip"]
        worker = self.start("-m", *command, *arguments, **options)
        worker.wait_for(" ready.")
        return worker

    def start_code(self, code):
        """Run code in the project, with all the names of its ``tasks`` module."""
        start = f"import django; django.setup(); from {PROJECT}.tasks import *\n"
        return self.start("-c", start + code)

    def shell(self, code):
        ended = self.start_code(code).end()
        assert ended.status == 0, ended.err
        return ended.out + ended.err

    def enqueue(self, action, labels, *arguments, queue=None, tenant="a"):
        """Enqueue a job for each label, from a process that sends triggers as a view would."""
        name, calls = queue or self.queue.name, [[action, label, *arguments] for label in labels]
        if name == "fair":
            self.shell(f"for call in {calls!r}: TASKS['fair'].delay(*call)")
        else:
            self.shell(f"TASKS[{name!r}].queue({tenant!r}, [{{'args': one}} for one in {calls!r}])")

    def log(self):
        return "\n".join(process.out + process.err for process in self._processes)

    def until(self, condition):
        return until(condition, self.log, 60)

    def starts(self):
        return self.journal.first_words("start")

    def wait_for_ends(self, labels):
        self.until(lambda: set(labels) <= set(self.journal.first_words("end")))
