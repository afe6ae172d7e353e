"""The checks that read the loops of a task. In the tables, "|" separates lines."""

import re
import textwrap
from contextlib import nullcontext

import pytest

from tests.docs.pages import PAGES, ROOT, blocks
from tests.management.manage import run
from vtrr_django import get_queue
from vtrr_django.checks import loops, utils
from vtrr_django.checks.loops.body import Body
from vtrr_django.checks.loops.rules import find_problems
from vtrr_django.checks.loops.source import parse_file
from vtrr_django.queues.queue import Queue
from vtrr_django.steps.source import METHODS

# A comment marks each line that must have a warning.
WRONG = [
    "buf = []|LOOP| buf.append(x) #W030|bulk_create(buf)",
    "buf = []|LOOP| buf.append(x) #W030| if len(buf) > 9:|  save(buf)|  buf = []",
    "buf: list = []|LOOP| buf += [x] #W030| if len(buf) > 9:|  save(buf)|  buf.clear()",
    "a, b = 0, Decimal('0')|LOOP| a += 1 #W030| b = b + x #W030",
    "n = 0|LOOP| try: f(x)| except E:|  n += 1 #W030|  continue|return n",
    "n = 0|LOOP| match x:|  case 1: n += 1 #W030",
    "d = Counter()|LOOP| d[x] += 1 #W030",
    "d = {}|LOOP| d[x] = d.get(x, 0) + 1 #W030",
    "d = {}|LOOP| d[x] = f(x) #W030|return d",
    "d = {}|LOOP| d.setdefault(x.k, []).append(x) #W030|return d",
    "d = defaultdict(list)|LOOP| d[x.k].append(x) #W030|return d",
    "previous = None|LOOP| f(previous, x)| previous = x #W030",
    "previous = None|LOOP| if x.k != previous:|  f(x)|  previous = x.k #W030",
    "seen = set()|LOOP| if x not in seen:|  seen.add(x) #W030|  f(x)",
    "failed = False|LOOP| if f(x): failed = True #W030|return failed",
    "first = True|LOOP| if first:|  header()|  first = False #W030",
    "found = None|LOOP| if x:|  found = x #W030|  break|self.step('pay', f, found)",
    "LOOP #W030| if x: break|self.step('pay', f, x)",
    "best = 0|LOOP| if len(x) > best: best = len(x) #W030|return best",
    "LOOP| n = 0| for y in self.iterate('y', x): n += y #W030| f(n)",
    "items = ITEMS|n = 0|for x in items: n += 1 #W030",
    "items = ITEMS|items = enumerate(items) #W031",
    "for x in itertools.islice(ITEMS, 5): f(x) #W031",
    "for a, b in zip(rows, ITEMS): f(a, b) #W031",
    "list(map(f, ITEMS)) #W031",
    "itertools.batched(ITEMS, 5) #W031",
    "for group in chunked(ITEMS, 10): f(group) #W031",
    "for x in utils.prefetch(items=ITEMS): f(x) #W031",
    "pool.map(f, ITEMS) #W031|pool.imap(f, ITEMS) #W031|pool.starmap(f, ITEMS) #W031",
    "[f(x) for x in ITEMS] #W031|sum(x for x in ITEMS) #W031",
    "with ThreadPoolExecutor() as p:| LOOP p.submit(f, x) #W031",
    "p = ThreadPoolExecutor()|fs = []|LOOP fs.append(p.submit(f, x)) #W031|wait(fs)",
    "LOOP #W032| if x: break|else: f()",
    "job = self.job|list(job.iterate('x', rows)) #W031",
    "if job := current_job():| list(job.iterate('x', rows)) #W031",
    "def inner(): list(ITEMS) #W031|inner()",
    "LOOP x.status = 1 #W030|Row.objects.bulk_update(rows, ['status'])",
    "LOOP x['text'] = f(x['url']) #W030|self.step('save', save, rows)",
    "o = f()|LOOP o.total += x #W030|self.step('save', o.save)",
    "b = io.StringIO()|w = csv.writer(b)|LOOP w.writerow(x) #W030|upload(b)",
    "s = self.state('s', [])|LOOP s = s + [x] #W030",
]
CORRECT = [
    "t = self.state('t', {})|e = t['e']|LOOP| t['n'] += 1| e.append(x)| e += [x]|return t, e",
    "t = self.state('t', {})|n = t['n']|LOOP| n += 1| t['n'] = n",
    "LOOP| t = self.state('t', [])| for y in self.iterate('y', x): t.append(y)| f(t)",
    "v = 0|LOOP| if x: v = 1| else: v = 2| f(v)",
    "v = 0|LOOP| try: v = f(x)| except E: continue| f(v)",
    "v = 0|LOOP| with f(x) as v: f(v)",
    "v = 0|LOOP| if v := f(x): f(v)",
    "v = 0|LOOP| f([v for y in x if (v := f(y))])",
    "v = 0|LOOP| f(v if (v := f(x)) else 1)",
    "v = 0|LOOP| while True:|  v = f(x)|  if v: break| f(v)",
    "LOOP| if x: v = f(x)| if x: f(v)",
    "LOOP| n = 0| b = []| for y in x:|  n += y|  b.append(y)| f(n, b)",
    "LOOP v = f(x)|v = 1|for x in rows: f(x, v)",
    "LOOP f(x)|return [x for x in rows], lambda x: x",
    "LOOP e = f(x)|try: f()|except E as e: f(e)",
    "LOOP f(x)|match rows:| case [x]: f(x)",
    "try:| LOOP f(x)|except E: log(x)",
    "paths = []|try:| LOOP paths.append(f(x))|finally: remove(paths)",
    "b = []|LOOP| b.append(x)| f(b)| b.clear()",
    "b = []|LOOP| b.append(x)| f(b)| b = []",
    "d = {'a': 1}|LOOP| d['id'] = x| d.update(x=x)| post(d)",
    "o = f()|LOOP| o.update(a=x)| o.users.add(x)| o.count += 1| o.save()|return o",
    "seen = set(saved_keys())|LOOP| if x not in seen: seen.add(create(x))",
    "c = {}|LOOP| if x not in c: c[x] = f(x)| c[x].users.add(x)|log(len(c))",
    "c = {}|LOOP| try: v = c[x]| except KeyError: v = c[x] = f(x)",
    "c = {}|LOOP| c[x] = c.get(x) or f(x)",
    "c = None|LOOP| if c is None: c = connect(x)| c.add(x)|if c: c.close()",
    "c = None|LOOP| c = c or connect()| c.send(x)",
    "c = None|LOOP| if c is None: c = connect()| try: c.send(x)| except E: c = connect()",
    "c = k = None|LOOP| if x.k != k:|  c = load(x.k)|  k = x.k| f(c, x)",
    "global n|n = 0|LOOP| n += 1| SEEN.append(x)",
    "for c in self.iterate('x', rows, chunk=5): save([f(x) for x in c], list(pool.map(f, c)))",
    "for i, x in self.iterate('x', enumerate(zip(rows, [r for r in rows]))): f(i, x)",
    "rows = list(rows)|rows = ITEMS|for x in rows: f(x)|rows = f()|list(rows)",
    "p = ThreadPoolExecutor()|LOOP p.submit(f, x).result()",
    "p = ThreadPoolExecutor()|LOOP| fs = []| fs.append(p.submit(f, x))| finish(fs)",
    "LOOP| with ThreadPoolExecutor() as p: p.submit(f, x)",
    "LOOP form.submit(x)",
    "LOOP| x.status = 1| x.save()|Row.objects.bulk_update(rows, ['other'])",
    "LOOP| x['sent'] = 1| post(x)|archive(rows)",
    "LOOP| x['n'] = 1| post(**x)|archive(rows)",
    "LOOP x['n'] = 1|log(len(rows))",
    "rows = self.state('s', f())|LOOP x['n'] = 1|save(rows)",
    "o = f()|LOOP| o.total += x| store(o)|o.save()",
    "b = io.StringIO()|LOOP| b.write(x)| send(b.getvalue())| b.truncate(0)",
    "w = csv.writer(open(rows, 'a'))|LOOP w.writerow(x)",
    "list(rows.iterate())|list(self.client.iterate())|list(rows.job.iterate())",
]
MODULES = [
    "@queue.task|async def t(self):| n = 0| async for x in self.aiterate('x', []): n += 1 #W030",
    "@queue.task(bind=False)|def t(self):| list(ITEMS)| list(current_job().iterate()) #W031",
    "import functools|@queue.task|@functools.cache|def t(self): list(ITEMS) #W031",
    "def wrap(f): return lambda self: f(self)|@queue.task|@wrap|def t(self): list(ITEMS) #W031",
    (
        "import dataclasses|@dataclasses.dataclass|class M: pass|@queue.handler|def t(m: M):"
        "| list(m.iterate())| list(current_job().iterate()) #W031"
    ),
    (
        "import celery|class Base(celery.Task): iterate = print|@queue.task(base=Base)|def t(self):"
        "| list(ITEMS)| list(self.request.vtrr_job.iterate()) #W031"
    ),
    (
        "def f(a, job):| list(a.iterate())| list(job.iterate()) #W031| f(a, job)"
        "|@queue.task|def t(self): f(1, job=self)"
    ),
    "if True:| @queue.task| def t(self):|  '''|text'''|  list(ITEMS) #W031",
    "queue.task(lambda self: list(ITEMS))",
    'exec("def t(self): list(ITEMS)")|queue.task(t)',
]


def expand(text):
    text = text.replace("LOOP", "for x in ITEMS:").replace("ITEMS", "self.iterate('x', rows)")
    return text.replace("|", "\n")


def marked(source):
    lines = enumerate(source.splitlines(), 1)
    return [(number, f"vtrr.{line[-4:]}") for number, line in lines if "#W" in line]


@pytest.fixture
def check(tmp_path, monkeypatch):
    """A function that runs a module, and returns the line and the id of each warning."""
    queue = Queue("loops", get_queue().config)
    monkeypatch.setattr(utils, "known_queues", lambda: [queue])
    monkeypatch.setattr(loops, "suppress", lambda kind: nullcontext())

    def check(source, on_disk=None):
        path = tmp_path / "tasks.py"
        path.write_text(source if on_disk is None else on_disk)
        exec(compile(source, path, "exec"), {"queue": queue, "__name__": __name__})  # noqa: S102
        found = [one for one in loops.check_loops() if one.msg.startswith(str(path))]
        return [(int(re.search(r":(\d+): ", one.msg)[1]), one.id) for one in found]

    return check


@pytest.mark.extended
@pytest.mark.all_versions
@pytest.mark.parametrize("body", WRONG + CORRECT)
def test_loops(check, body):
    source = "@queue.task\ndef task(self, rows):\n" + textwrap.indent(expand(body), " ")
    assert check(source) == marked(source)


@pytest.mark.all_versions
@pytest.mark.parametrize("module", MODULES)
def test_kinds_of_task(check, module):
    assert check(expand(module)) == marked(expand(module))


@pytest.mark.all_versions
@pytest.mark.parametrize("on_disk", ["", "def t(:", "\0"])
def test_changed_source_is_skipped(check, on_disk):
    assert check(expand("@queue.task|def t(self): list(ITEMS)"), on_disk) == []


def test_source_is_only_read_for_tasks_that_iterate(check, monkeypatch):
    monkeypatch.setattr(loops, "parse_file", pytest.fail)
    assert check(expand("def f(): f()|@queue.task|def t(self): f()")) == []


def test_the_examples_have_no_warnings(tmp_path):
    sources = [code for page in PAGES for code in blocks(page, "python") if "iterate(" in code]
    assert sources
    for source in [*sources, (ROOT / "example_project/uploads/tasks.py").read_text("utf-8")]:
        (tmp_path / "example.py").write_text(source, "utf-8")
        for definition in parse_file(tmp_path / "example.py"):
            assert not list(find_problems(Body(definition, {"self": METHODS})))


def test_the_command_warns_and_succeeds(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()
    (tmp_path / "shop/tasks.py").write_text(
        expand(
            "from vtrr_django import current_job, get_queue"
            "|from vtrr_django.backend import fair_task"
            "|@get_queue().task|def total(self, rows):| n = 0| LOOP n += x"
            "|@fair_task|def number(rows): enumerate(current_job().iterate('x', rows))"
            "|alias = number"
        )
    )
    (tmp_path / "project.py").write_text(
        "INSTALLED_APPS = ['vtrr_django', 'shop']\n"
        "TASKS = {'default': {'BACKEND': 'vtrr_django.backend.FairBackend'}}\n"
        "DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3', 'NAME': ':memory:'}}"
    )
    ended = run(tmp_path, "check", f"--pythonpath={tmp_path}", settings="project")
    assert ended.status == 0, ended.err
    path = tmp_path / "shop/tasks.py"
    assert f"shop.tasks.total: (vtrr.W030) {path}:6: The local variable 'n'" in ended.err
    assert ended.err.count(f"shop.tasks.number: (vtrr.W031) {path}:8: ") == 1
    assert "self.state(" in ended.err
    assert "iterate(name, enumerate(items))" in ended.err
