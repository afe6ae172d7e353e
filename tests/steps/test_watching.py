"""Steps and loops may only change states, saved rows, and variables that aren't needed later."""

import textwrap
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from django.contrib.auth.models import Group, User
from django.db.models import QuerySet
from django.db.models.signals import post_save

from tests.steps.helpers import enqueue, fails, load, run
from vtrr_django.steps.watching.watch import Budget
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]

HEADER = """
import collections, csv, dataclasses, hashlib, io, itertools, logging, os, tempfile, types, zipfile
from decimal import Decimal
from pathlib import Path
from xml.etree import ElementTree
from django.contrib.auth.models import Group, User
from django.db.models import F, Value
from django.db.models.functions import Concat
from rich.progress import Progress
from sqlparse.lexer import Lexer

@dataclasses.dataclass
class Stats:
    count: int = 0

@dataclasses.dataclass(slots=True)
class Slots:
    count: int = 0

class Writer:
    def __init__(self):
        self._rows, self._last = [], 0
    def add(self, row):
        self._rows.append(row)
    def send(self, row):
        self._last = row

def task(job):
"""


def run_program(queue, folder, text, **names):
    """Run a program that is followed by a step that fails once. A ``|`` is a line break."""
    text = text.replace("LOOP", "for n in job.iterate('items', [1, 2, 3]):")
    body = f"runs.append(1)|{text}|job.step('last', fail)".replace("|", "\n")
    names |= {"runs": [], "fail": fails(), "use": lambda *values: None, "folder": folder}
    task = load(folder, HEADER + textwrap.indent(body, " "), **names)
    return run(queue, task, interrupt=False), len(names["runs"])


@pytest.fixture
def user(store):
    return User.objects.create(username="a")


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("x", "x = 0|LOOP| x += n|use(x)"),
        ("x", "x = -1|LOOP| x = -2|use(x)"),
        ("x", "x = None|LOOP| use(x)| x = n"),
        ("x", "x = False|LOOP| if n == 3:|  x = True|use(x)"),
        ("x", "LOOP| if n == 1:|  x = n|  continue| use(x)"),
        ("x", "x = 0|LOOP| try:|  x = 1 / (n - 2)| except ZeroDivisionError:|  pass| use(x)"),
        ("n", "LOOP| if n == 2:|  break|use(n)"),
        ("x", "x = []|LOOP| x.append(n)| if len(x) == 2:|  use(x)|  x = []"),
        ("x", "x = set()|LOOP| if n not in x:|  x.add(n)"),
        ("x", "x = {'a': {'b': [0]}}|LOOP| x['a']['b'][0] += n|use(x)"),
        ("x", "x = {k: [0] for k in range(60000)}|LOOP| x[59000 + n][0] += 1|use(x)"),
        ("x", "x = collections.Counter()|LOOP| x['a'] += 1|use(x)"),
        ("x", "x = Stats()|LOOP| x.count += 1|use(x)"),
        ("x", "x = Slots()|LOOP| x.count += 1|use(x)"),
        ("x", "x = types.SimpleNamespace()|LOOP| x.last = n|use(x)"),
        ("x", "x = Writer()|LOOP| x.add(n)|use(x)"),
        ("x", "x = [].append|LOOP| x(n)"),
        ("x", "x = 0|def add():| nonlocal x| x += 1|LOOP| add()|use(x)"),
        ("x", "x = []|def work():| LOOP|  x.append(n)|work()|use(x)"),
        ("x", "x = []|def work():| LOOP|  x.append(n)|job.step('work', work)|use(x)"),
        ("x", "x = [{}, {}]|for row in job.iterate('rows', x):| row['a'] = 1|use(x)"),
        ("x", "for m in job.iterate('m', 'a'):| x = 0| LOOP|  x += n| job.step('s', fail)"),
        ("x", "with open(folder / 'out', 'w') as x:| LOOP|  x.write('a')"),
        ("x", "x = csv.writer(io.StringIO())|LOOP| x.writerow([n])"),
        ("x", "with tempfile.NamedTemporaryFile() as x:| LOOP|  x.write(b'a')"),
        ("x", "with zipfile.ZipFile(folder / 'out', 'w') as x:| LOOP|  x.writestr(str(n), 'a')"),
        ("x", "with tempfile.TemporaryDirectory() as x:| LOOP|  Path(x, str(n)).touch()| use(x)"),
        ("x", "x = ElementTree.Element('a')|LOOP| ElementTree.SubElement(x, 'b')|use(x)"),
        ("x", "x = hashlib.sha256()|LOOP| x.update(b'a')|use(x)"),
        ("x", "x = itertools.count(1)|LOOP| use(next(x))"),
        ("x", "with open(os.devnull) as x:| LOOP|  use(x.read(5))"),
        ("x.email", "x = User.objects.get()|LOOP| x.email += 'a'|x.save()"),
        ("x.email", "x = User.objects.get()|LOOP| x.email += 'a'| if n == 1:|  x.save()"),
        ("x.email", "x = User(username='b')|LOOP| x.email += 'a'|use(x)"),
        ("x.score", "x = list(User.objects.all())|LOOP| x[0].score = n|use(x)"),
        ("x.email", "x = User.objects.all()|y = list(x)|LOOP| y[0].email = 'a'|del y|use(x)"),
        ("x", "x = []|job.step('fill', x.append, 1)|use(x)"),
        ("x", "x = []|def send():| use(x)|job.step('fill', x.append, 1)|job.step('send', send)"),
        ("x", "with open(folder / 'out', 'w') as x:| job.step('header', x.write, 'a')"),
        ("x.email", "x = User()|job.step('ocr', setattr, x, 'email', 'a' * 20000)|use(x)"),
    ],
)  # fmt: skip
def test_a_job_that_would_lose_a_value_keeps_its_slot_and_cannot_retry(
    queue, tmp_path, busy, caplog, user, name, text
):
    job, _ = run_program(queue, tmp_path, text)
    problem = f"changes {name!r}, which a later run would lose"
    assert (problem in job.reason, job.delivery_count) == (True, 1), job.reason
    assert problem in next(one for one in caplog.messages if "keeps its slot" in one)


@pytest.fixture(scope="module")
def url():
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(204)
            self.send_header("Set-Cookie", f"last={self.path[1:]}")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.mark.parametrize(
    "text",
    [
        "x = None|LOOP| x = n * 2| use(x)",
        "x = None|LOOP| if n > 1:|  x = 1| else:|  x = 2| use(x)",
        "x = 0|LOOP| try:|  x = 1 / (n - 2)| except ZeroDivisionError:|  continue| use(x)",
        "x = None|LOOP| with io.StringIO() as x:|  use(x, lambda: x)",
        "x = 0|LOOP| if x := n:|  use(x)|x = 5|use(x)",
        "LOOP| for _ in range(3):|  try:|   x = n|   break|  except OSError:|   pass| use(x)",
        "LOOP| try:|  x = n|  1 / 0| except Exception as error:|  use(x, error)",
        "LOOP| import json| def f(a):|  return a| use(json, f, [a for a in 'b'])",
        "for n in job.iterate('first', 'a'):| x = n| use(lambda: (x, n))|LOOP| x = n| use(x)",
        "for m in job.iterate('outer', 'ab'):| LOOP|  if n:|   x = n|  if n:|   use(x)",
        "x = 1000|LOOP| use(x)| x = int('1000')",
        "x = {k: [0] for k in range(60000)}|LOOP| y = Stats()| y.count = x[n][0]",
        "_x = {}|LOOP| use(_x.setdefault(n, 1))",
        "x = job.state('x', {'a': []})|y = x['a']|LOOP| y.append(n)|use(x, y)",
        "x = [{'id': 1}, {'id': 2}, {'id': 3}]|for row in job.iterate('rows', x):| row['a'] = 1",
        "x = {'a': 1}|job.step('send', x.pop, 'a')|LOOP| pass",
        "x = Writer()|LOOP| x.send(n)",
        "x = logging.LoggerAdapter(logging.getLogger('x'))|LOOP| x.warning('%s', n)|x.info('End')",
        "with Progress() as x:| y = x.add_task('a')| LOOP|  x.update(y, advance=1)",
        "import requests|x = requests.Session()|LOOP| x.get(f'{url}{n}')|x.get(url)|x.close()",
        "import httpx|with httpx.Client() as x:| LOOP|  x.get(f'{url}{n}')",
        "x = Lexer()|x.clear()|LOOP| x.default_initialization()",
        "x = io.StringIO('a\\nb\\nc')|for _ in job.iterate('rows', csv.reader(x)):| use(x.tell())",
        "with open(folder / 'out', 'a') as x:| LOOP|  print(n, file=x, flush=True)",
        "x = io.BytesIO(b'abcd')|LOOP| x.seek(n)| use(x.read(1))",
        "with tempfile.TemporaryDirectory() as x:| LOOP|  Path(x, str(n)).touch()",
        "x = User.objects.get()|LOOP| x.email += 'a'| x.save()|use(x)",
        "x = User.objects.get()|LOOP| x.email = Concat(F('email'), Value('a'))| x.save()",
        "x = User.objects.get()|LOOP| User.objects.update(email=n)| x.refresh_from_db()",
        "x = User.objects.only('pk').get()|LOOP| use(x.email, x.get_all_permissions())",
        "x = User.objects.get()|job.step('name', setattr, x, 'email', 'a')|LOOP| use(x)",
    ],
)  # fmt: skip
def test_an_ordinary_loop_yields_and_retries(queue, tmp_path, busy, caplog, user, url, text):
    job, runs = run_program(queue, tmp_path, text, url=url)
    assert (job.reason, runs >= 5, "keeps its slot" in caplog.text) == ("", True, False)


def add_up(self):
    total = 0
    for amount in self.iterate("amounts", [10, 30]):
        total += amount
    return total


def test_a_test_that_interrupts_such_a_job_fails_it(queue):
    reason = run(queue, add_up).reason
    assert "Loop 'amounts' changes 'total'" in reason
    assert "Keep its data in self.state()" in reason


def test_an_item_that_fails_first_has_lost_nothing(queue):
    fail = fails()

    def task(self):
        total = 0
        for amount in self.iterate("amounts", [0, 10, 30]):
            total += amount
            if amount:
                fail()
        return total

    assert run(queue, task, interrupt=False).result == 40


@pytest.mark.parametrize(
    ("cache", "total", "status"),
    [("_cache", "_total", "completed"), ("_cache", "total", "failed"), ("_cache", "sum", "failed")],
)
def test_a_failed_job_resumes_once_all_of_its_variables_are_renamed(
    queue, tmp_path, cache, total, status
):
    source = (
        "def task(job):\n {0}, {1} = [], 0\n for n in job.iterate('items', range(3)):\n"
        "  n == 2 and fail()\n  {0}.append(n)\n  {1} += 1\n  seen.append(n)\n"
    )
    names = {"seen": [], "fail": fails()}
    job = run(queue, load(tmp_path, source.format("cache", "total"), **names), interrupt=False)
    assert "rename it to '_" in job.reason
    del queue.runnables["task"]
    queue.task(name="task", bind=True)(load(tmp_path, source.format(cache, total), **names))
    queue.requeue(job.id)
    run_jobs(queue)
    assert queue.find(job.id).status == status
    assert names["seen"] == ([0, 1, 2] if status == "completed" else [0, 1])


@pytest.mark.parametrize("end", ["yield", "retry", "last item"])
def test_large_variables_are_still_compared_before_the_job_stops(queue, monkeypatch, end):
    monkeypatch.setattr(Budget, "has_time", lambda self: False)
    fail, fail_later = fails(end == "retry"), fails()

    def task(self):
        rows = [{"n": 0} for _ in range(1000)]
        for number in self.iterate("numbers", range(3)):
            if number == 2:
                fail()
            if number == (2 if end == "last item" else 1):
                rows[900]["n"] = 1
                if end == "yield":
                    queue.pause("a")
        fail_later()
        return rows[900]

    job = run(queue, task, interrupt=False)
    queue.resume("a")
    run_jobs(queue)
    assert "changes 'rows'" in queue.find(job.id).reason


def test_an_async_loop_is_watched_too(queue):
    User.objects.create(username="a")

    async def task(self):
        user = await User.objects.aget()
        async for letter in self.aiterate("letters", "ab"):
            if letter == "b":
                user.email = letter
                break
        await self.astep("save", user.save)

    assert "changes 'user.email'" in run(queue, task).reason


def test_a_loop_leaves_django_alone(queue):
    Group.objects.create()
    before = dict(vars(QuerySet)), len(post_save.receivers)

    def task(self):
        for group in self.iterate("groups", Group.objects.all()):
            self.step("save", group.save)

    enqueue(queue, task)
    assert run_jobs(queue, interrupt=True).succeeded == 1
    assert (dict(vars(QuerySet)), len(post_save.receivers)) == before
    assert QuerySet._fetch_all.__code__.co_filename.endswith("query.py")
