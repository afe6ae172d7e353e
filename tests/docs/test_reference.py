"""The manual's links work, and its reference tables match the code."""

import re
import tomllib

import pytest
from django.core.management import get_commands, load_command_class
from django.dispatch import Signal

from tests.docs.pages import CODE_BLOCK, PAGES, ROOT, read, section, table_rows
from vtrr_django import RetryPolicy, conf, signals
from vtrr_django.domain.job import PartitionStats


def prose(path):
    return CODE_BLOCK.sub("", path.read_text("utf-8"))


def anchors(path):
    headings = re.findall(r"^#+ (.*)", prose(path), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings}


def source(pattern):
    return "".join(path.read_text("utf-8") for path in (ROOT / "vtrr_django").rglob(pattern))


def test_links():
    linked = set()
    for page in PAGES.values():
        for link in re.findall(r"\]\((?!https://)(.+?)\)", prose(page)):
            name, _, anchor = link.partition("#")
            target = (page.parent / name).resolve() if name else page
            assert target.exists(), (page.name, link)
            assert not anchor or anchor in anchors(target), (page.name, link)
            linked.add(target)
    assert {path.resolve() for path in ROOT.glob("docs/[!.]*")} <= linked
    assert set(re.findall(r"docs/([\w-]+)\.md", source("*.py"))) <= set(PAGES)


def test_the_readme_is_short_and_lists_every_page():
    assert len(read("README").splitlines()) <= 150
    listed = re.findall(r"([\w-]+)\.md\)", section("README", "Documentation"))
    assert {*listed, "README"} == set(PAGES)


def documented_defaults(title):
    return {
        key: eval(default, {"RetryPolicy": RetryPolicy})  # noqa: S307 - our own documentation
        for keys, [default], _ in table_rows(section("settings", title))
        for key in keys
    }


def test_settings_and_their_defaults():
    queue, top = documented_defaults("Queue settings"), documented_defaults("Global settings")
    assert set(queue) == {*conf._QUEUE_KEYS, *conf._ENGINE_OPTIONS}
    assert {*top, *conf.COMMON} == set(conf._TOP_KEYS)
    # Engine options are off unless they are set.
    assert not any(queue.pop(key) for key in conf._ENGINE_OPTIONS)
    assert conf.parse({**top, "QUEUES": {"default": queue}}) == conf.parse({})


def test_commands():
    examples = [row[0][0].split() for row in table_rows(read("commands"))]
    ours = {name for name, app in get_commands().items() if app == "vtrr_django"}
    assert {name for name, *_ in examples} == ours
    for name, *arguments in examples:
        load_command_class("vtrr_django", name).create_parser("", name).parse_args(arguments)


def first_column(page, title):
    return {name for row in table_rows(section(page, title)) for name in row[0]}


def test_extras():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    assert first_column("getting-started", "Install") == set(project["optional-dependencies"])


def test_tenant_statistics():
    attributes = {name for name in vars(PartitionStats) if not name.startswith("_")}
    assert first_column("tenants", "Listing tenants") == attributes


def test_checks():
    check_id = re.compile(r"vtrr\.[EW]\d{3}")
    assert set(check_id.findall(read("checks"))) == set(check_id.findall(source("*.py")))


def test_metrics():
    names = first_column("monitoring", "Prometheus")
    assert names == set(re.findall(r'"(vtrr_\w+)"[:,]', source("prometheus.py")))


@pytest.mark.stores("sqlite")
def test_signal_arguments(make_queue, store, listen):
    queue = make_queue()
    receivers = {
        name: listen(one, queue) for name, one in vars(signals).items() if isinstance(one, Signal)
    }
    queue.task(lambda self: None).enqueue(partition_key="acme")
    queue.retry(queue.lease(1)[0], 0)
    queue.lease(1)
    store.advance(queue.name, 3600)
    queue.reclaim()
    queue.worker(burst=True).run()

    without_remarks = re.sub(r" \(.*?\)", "", section("tasks", "Signals"))
    documented = {
        name: {"signal", "sender", "queue", *arguments}
        for [name], arguments in table_rows(without_remarks)
    }
    assert documented == {name: set(one.call_args.kwargs) for name, one in receivers.items()}


def test_make_targets():
    text = "".join(map(read, PAGES))
    documented = set(re.findall(r"(?:^|`)make ([\w-]+)", text, re.MULTILINE))
    targets = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    assert documented == targets - {"clean", "help"}
