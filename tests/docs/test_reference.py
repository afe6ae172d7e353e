"""The manual's reference matches the code."""

import re
import tomllib
from importlib import import_module

import pytest
from django.core.management import get_commands, load_command_class
from django.dispatch import Signal

from tests.docs.pages import PAGES, ROOT, blocks, read, section, table_rows
from vtrr_django import RetryPolicy, __version__, conf, signals
from vtrr_django.conf.keys import ENGINE_OPTIONS, GLOBAL_KEYS, QUEUE_KEYS
from vtrr_django.domain.job import PartitionStats


def source(pattern):
    return "".join(path.read_text("utf-8") for path in (ROOT / "vtrr_django").rglob(pattern))


def test_every_image_is_used_and_the_source_names_existing_pages():
    # "make docs" checks the links, and that contents.md lists every page.
    images = re.findall(r"images/([\w.-]+)\)", "".join(map(read, PAGES)))
    assert set(images) == {path.name for path in ROOT.glob("docs/images/*")}
    assert set(re.findall(r"docs/([\w/-]+)\.md", source("*.py"))) <= set(PAGES)


def test_the_api_reference_has_every_exported_name():
    text = read("reference/api") + read("reference/api-integrations")
    documented = set(re.findall(r"^\.\. auto\w+:: ([\w.]+)", text, re.MULTILINE))
    for module in ("vtrr_django", "vtrr_django.client", "vtrr_django.testing"):
        exported = {f"{module}.{name}" for name in import_module(module).__all__}
        assert exported - documented <= {"vtrr_django.__version__"}


def test_the_changelog_starts_with_this_version():
    assert re.search(r"^## (\d.*)", read("CHANGELOG"), re.MULTILINE)[1] == __version__
    assert f"vtrr_django-{__version__}-" in read("reference/installation")


def documented_defaults(title):
    return {
        key: eval(default, {"RetryPolicy": RetryPolicy})  # noqa: S307 - our own documentation
        for keys, [*_, default], _ in table_rows(section("reference/settings", title))
        for key in keys
    }


def test_settings_and_their_defaults():
    queue, top = documented_defaults("Queue settings"), documented_defaults("Global settings")
    assert set(queue) == set(QUEUE_KEYS)
    assert set(top) == set(GLOBAL_KEYS)
    # Engine options are off unless they are set.
    assert not any(queue.pop(key) for key in ENGINE_OPTIONS)
    assert conf.parse({**top, "QUEUES": {"default": queue}}) == conf.parse({})
    assert conf.parse(queue) == conf.parse({})


def test_commands():
    examples = [row[0][0].split() for row in table_rows(read("reference/commands"))]
    ours = {name for name, app in get_commands().items() if app == "vtrr_django"}
    assert {name for name, *_ in examples} == ours
    for name, *arguments in examples:
        load_command_class("vtrr_django", name).create_parser("", name).parse_args(arguments)


def first_column(page, title):
    return {name for row in table_rows(section(page, title)) for name in row[0]}


def test_extras():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    assert first_column("reference/installation", "Extras") == set(project["optional-dependencies"])


def test_tenant_statistics():
    attributes = {name for name in vars(PartitionStats) if not name.startswith("_")}
    assert first_column("reference/tenants", "Listing tenants") == attributes


def test_checks():
    check_id = re.compile(r"vtrr\.[EW]\d{3}")
    assert set(check_id.findall(read("reference/checks"))) == set(check_id.findall(source("*.py")))


def test_metrics():
    names = first_column("reference/monitoring", "Prometheus")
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

    without_remarks = re.sub(r" \(.*?\)", "", read("reference/signals"))
    documented = {
        name: {"signal", "sender", "queue", *arguments}
        for [name], arguments in table_rows(without_remarks)
    }
    assert documented == {name: set(one.call_args.kwargs) for name, one in receivers.items()}


def test_make_targets():
    commands = "".join(code for page in PAGES for code in blocks(page, "console"))
    documented = set(re.findall(r"^make ([\w-]+)", commands, re.MULTILINE))
    documented |= set(re.findall(r"`make ([\w-]+)", "".join(map(read, PAGES))))
    targets = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    assert documented == targets - {"clean", "help"}
