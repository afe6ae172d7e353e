"""Generate the source of resumable tasks, and run them without a queue."""

import inspect
import itertools
import textwrap

ITEMS = ["range({})", "list(range({}))", "(n for n in range({}))", "pages({})", "set(range({}))"]


class Declined(Exception):
    def __init__(self, *, code):
        super().__init__(f"Declined with {code}")
        self.code = code


def pages(count):
    return lambda cursor: (cursor or 0, (cursor or 0) + 1 if (cursor or 0) + 1 < count else None)


class PlainJob:
    """What the methods mean, in plain Python."""

    def step(self, name, function, *args):
        return function(*args)

    def state(self, name, default):
        return default

    def iterate(self, name, items, chunk=None):
        if callable(items):
            page, cursor = items(None)
            values = [page]
            while cursor:
                page, cursor = items(cursor)
                values.append(page)
        else:
            values = list(items)
        return [values[n : n + chunk] for n in range(0, len(values), chunk)] if chunk else values

    async def astep(self, *args):
        value = self.step(*args)
        return await value if inspect.isawaitable(value) else value

    async def astate(self, *args):
        return self.state(*args)

    async def aiterate(self, *args, **kwargs):
        for item in self.iterate(*args, **kwargs):
            yield item


def indent(text):
    return textwrap.indent(text, "    ")


class Program:
    """A task that calls ``decline()``, ``point()``, and ``work()`` in steps and plain items.

    A ``basic`` one has no states, chunks or iterators. Only a ``careless`` one breaks the rules.
    """

    def __init__(self, rng, *, basic, is_async, careless):
        self.rng, self.basic, self.careless = rng, basic, careless
        self.numbers, self.functions = itertools.count(), []
        self.wait, self.prefix, self.a = ("await ", "async ", "a") if is_async else ("", "", "")
        body = f"at = []\n{self.state('s')}\n{self.block(3, ['at'], False, 4)}"
        self.define("task(job)", f"{body}\nreturn [s, total, found]")
        self.source = "\n".join(self.functions)

    def define(self, header, body):
        body = f"total, found, scratch = 0, [], None\n{body}"
        self.functions.append(f"{self.prefix}def {header}:\n{indent(body)}")

    def name(self):
        return f"n{next(self.numbers)}"

    def call(self, function, *args):
        return f"{self.wait}job.{self.a}step({', '.join([repr(self.name()), function, *args])})"

    def state(self, name):
        if self.basic:
            return f"{name} = None"
        return f"{name} = {self.wait}job.{self.a}state('{name}', {{'n': 0, 'seen': []}})\n" + (
            self.call("int")  # Until then, a state has its newest value.
        )

    def condition(self, names):
        return f"chance({next(self.numbers)}, s, {', '.join(names)})"

    def block(self, depth, names, in_loop, most=3):
        count = self.rng.randint(1, most)
        return "\n".join(f"point()\n{self.statement(depth, names, in_loop)}" for _ in range(count))

    def statement(self, depth, names, in_loop):
        kinds = [self.step, self.change, self.plain_loop, self.scratch, *[self.leave] * in_loop]
        kinds += [self.local] * self.careless
        if depth:
            kinds += [self.loop, self.loop, self.branch, self.catch, self.helper, self.helper]
            kinds += [self.guard]
        return self.rng.choice(kinds)(depth - 1, names, in_loop)

    def step(self, depth, names, in_loop):
        return f"add(s, {self.call('work', 's', repr(self.name()), *names)})"

    def change(self, depth, names, in_loop):
        return f"add(s, {self.rng.randint(1, 9)})"

    def scratch(self, depth, names, in_loop):
        call = self.call("work", "s", repr(self.name()), "scratch")
        return f"scratch = [{', '.join(names)}]\n{call}"

    def local(self, depth, names, in_loop):
        change = self.rng.choice(
            ["total += 1", f"found.append({names[-1]})", self.call("found.append", "total")]
        )
        return f"if {self.condition(names)}:\n    {change}"

    def guard(self, depth, names, in_loop):
        body = indent(self.block(depth, names, in_loop))
        return self.rng.choice(
            [f"with nullcontext():\n{body}", f"try:\n{body}\nfinally:\n    int()"]
        )

    def leave(self, depth, names, in_loop):
        ways = ["break", "break", "continue"]
        ways += ["return", f"return {names[-1]}"] * self.careless
        return f"if {self.condition(names)}:\n    {self.rng.choice(ways)}"

    def header(self, item):
        items = self.rng.choice(ITEMS[:2] if self.basic else ITEMS).format(self.rng.randint(0, 3))
        chunk = "" if self.basic or self.rng.random() < 0.7 else ", chunk=2"
        items = f"job.{self.a}iterate('{item}', {items}{chunk})"
        if self.careless and not self.a and self.rng.random() < 0.03:
            return f"for {item}, _ in enumerate({items}):\n"
        if self.rng.random() < 0.3:
            return f"all_{item} = {items}\n{self.prefix}for {item} in all_{item}:\n"
        return f"{self.prefix}for {item} in {items}:\n"

    def plain_loop(self, depth, names, in_loop):
        names = [*names, item := self.name()]
        work = f"work(s, 'item', '{item}', {', '.join(names)})"
        body = f"add(s, 1)\npoint()\n{work}\n{self.leave(0, names, True)}"
        return self.header(item) + indent(body)

    def loop(self, depth, names, in_loop):
        item = self.name()
        return self.header(item) + indent(self.block(depth, [*names, item], True))

    def branch(self, depth, names, in_loop):
        first, second = (indent(self.block(depth, names, in_loop)) for _ in range(2))
        return f"if {self.condition(names)}:\n{first}\nelse:\n{second}"

    def catch(self, depth, names, in_loop):
        body = self.call("decline", repr(self.name()), *names)
        if self.rng.random() < 0.4:
            body = self.header(self.name()) + indent(body)
        body = "\n".join([body, self.block(depth, names, in_loop, 1)][:: self.rng.choice([1, -1])])
        handler = self.rng.choice(["add(s, error.code)", self.block(depth, names, in_loop)])
        return f"try:\n{indent(body)}\nexcept Declined as error:\n{indent(handler)}"

    def helper(self, depth, names, in_loop):
        name, at = self.name(), ", ".join(names)
        body = self.block(depth, ["at"], False)
        result = "total, found"
        if self.rng.random() < 0.3:
            body, result = f"{self.state(f's{name}')}\ns = s{name}\n{body}", f"s, {result}"
        self.define(f"{name}(job, s, at)", f"{body}\nreturn [{result}]")
        calls = [f"{self.wait}{name}(job, s, [{at}])"]
        if self.rng.random() < 0.5:
            calls = [self.call(name, "job", "s", f"[{number}, {at}]") for number in range(2)]
        return "\n".join(
            self.call("work", "s", repr(self.name()), f"repr({call})") for call in calls
        )
