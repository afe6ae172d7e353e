"""All text on the admin's pages goes through gettext."""

import re

import pytest
from django.utils.translation.trans_real import DjangoTranslation

from tests.admin.helpers import (
    QUEUE_ACTIONS,
    action_url,
    add_failed,
    all_urls,
    choose,
    fill,
    finish,
    get_page,
    parse,
    queue_url,
    start,
)
from vtrr_django.models import CompletedJob, FailedJob, WorkerSighting

# Test data, identifiers and unit symbols.
UNTRANSLATED = {"acme", "root", "orm", "msg_id", "min"}


def shout(message):
    """Translate to upper case, except for placeholders, tags and entities."""
    parts = re.split(r"(%\(\w+\)\w|%\w|\{\w*\}|<.*?>|&\w+;)", message)
    return "".join(part if n % 2 else part.upper() for n, part in enumerate(parts))


@pytest.mark.stores("sqlite")
def test_pages_are_translated(queue, root, small_batches, monkeypatch):
    fill(queue, worker="W", reason="R", task_name="T")
    FailedJob.objects.update(parent_id=CompletedJob.objects.get().id)
    add_failed("default", queue.name, 2)
    monkeypatch.setattr(DjangoTranslation, "gettext", lambda self, text: shout(text))
    monkeypatch.setattr(DjangoTranslation, "ngettext", lambda self, one, many, n: shout(many))

    pages = [get_page(root, url) for url in [*all_urls(queue), queue_url(queue, "purge")]]
    started = start(root, "copy")
    pages += [parse(choose(root, "discard")), get_page(root, started.url)]
    pages.append(get_page(root, finish(root, started).url))
    WorkerSighting.objects.all().delete()
    data = {"partition": "acme", "share": 2, "limit": 1, "seen": 99}
    pages += [parse(root.post(action_url(queue, one), data, follow=True)) for one in QUEUE_ACTIONS]
    pages.append(get_page(root, queue_url(queue, "history")))

    for page in pages:
        content = page.one("#content")
        texts = [content.text, *page.texts(".messagelist"), *page.texts(".breadcrumbs")]
        for name in ("title", "aria-label"):
            texts += [one.attrs.get(name, "") for one in content.descendants]
        data = [queue.name, page.url]
        for selector in ("bdi", "pre", ".field-job", "#changelist-filter li", "#change-history th"):
            data += page.texts(selector)
        assert words(texts) - words(data) <= UNTRANSLATED, page.url


def words(texts):
    return set(re.findall(r"\b[A-Za-z][a-z_]{2,}\b", " ".join(texts)))
