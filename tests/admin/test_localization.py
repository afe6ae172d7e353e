"""Translation, number formats and time zones."""

import re
from datetime import UTC, datetime

import pytest
from django.utils import translation
from django.utils.formats import localize
from django.utils.translation.trans_real import DjangoTranslation

from tests.admin.helpers import (
    QUEUE_ACTIONS,
    action_url,
    add,
    add_failed,
    add_worker,
    all_urls,
    choose,
    error_message,
    fill,
    finish,
    form_data,
    get_page,
    job_url,
    messages,
    parse,
    queue_url,
    start,
    submit,
    tenant_stats,
)
from tests.contract.jobs import put
from vtrr_django.admin import markup
from vtrr_django.engines.shared import losses
from vtrr_django.engines.shared.losses import Loss
from vtrr_django.models import CompletedJob, FailedJob, WorkerSighting

pytestmark = pytest.mark.stores("sqlite")


@pytest.mark.parametrize("language", ["de", pytest.param("fa", marks=pytest.mark.slow)])
def test_ids_and_form_values_are_not_localized(
    queue, root, settings, limits, small_chunks, language
):
    # These formats put "¤" into every localized number that has two or more digits.
    settings.FORMAT_MODULE_PATH = "tests.admin.formats"
    settings.LANGUAGE_CODE, settings.USE_THOUSAND_SEPARATOR = language, True
    assert "¤" in localize(10)
    limits(workers=1, history_listed=10)
    for model in (FailedJob, CompletedJob):
        add(model, "default", queue.name, pk=12345, weight=12345)
        add(model, "default", queue.name, 10)
    fill(queue, priority=42, weight=12345)
    put(queue.engine, *["acme"] * 10)
    queue.set_partition("acme", share=1234.5, limit=12345)
    for n in range(10):
        add_worker(queue, f"extra-{n}")

    urls = [url for url in all_urls(queue) if not url.endswith("/history/")]
    pages = [get_page(root, url) for url in [*urls, queue_url(queue, "purge")]]
    pages += [parse(choose(root, "copy")), get_page(root, start(root, "copy").url)]

    for page in pages:
        for element in page.descendants:  # Django localizes its own counter.
            assert "¤" not in str(element.attrs | {"data-actions-icnt": ""}), page.url
    inputs = [
        one["value"] for page in pages for one in page.select(".vtrr-setting input", type="text")
    ]
    assert inputs == ["1234.5", "12345", ""]


@pytest.mark.parametrize(
    ("language", "expected"),
    [
        ("en-us", ["1,315", "-1,234.5", "0.3", "3", "100,000+", "1.5 s"]),
        ("de", ["1.315", "-1.234,5", "0,3", "3", "100.000+", "1,5 s"]),
    ],
)
def test_number_formats(language, expected):
    with translation.override(language):
        shown = [markup.number(value) for value in (1315, -1234.5, 0.1 + 0.2, 3 - 1e-15)]
        assert [*shown, markup.capped_count(10**6), markup.duration(1.5)] == expected


@pytest.mark.extended
def test_a_german_admin_has_no_english_numbers(queue, root, settings):
    settings.LANGUAGE_CODE = "de"
    fill(queue)
    *_, last = put(queue.engine, *["acme"] * 1314)

    for url in all_urls(queue):
        assert not re.findall(r"\d,\d{3}|\d\.\d s", get_page(root, url).text), url
    assert "1.315 ready jobs" in get_page(root, job_url(queue, last)).text
    assert "1,315 ready jobs" in str(queue.explain(last))  # Commands show this.


def test_times_are_in_the_current_time_zone(queue, root, settings, monkeypatch):
    settings.TIME_ZONE = "Asia/Tokyo"
    loss = Loss(queue.name, "redis", 1, datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC))
    monkeypatch.setattr(losses, "find", lambda engines: [loss])
    assert "2026-01-02 12:04:05 JST" in get_page(root, queue_url(queue)).text
    assert "2026-01-02 03:04:05 UTC" in str(loss)  # Commands show this.

    add_failed("default", queue.name)
    page = parse(choose(root, "copy", "?failed_at__gte=2026-01-02T03:04Z"))
    assert "failed since: 2026-01-02 12:04" in page.text


def test_purge_count_has_no_thousands_separator(queue, root):
    put(queue.engine, *["acme"] * 1000)
    assert messages(submit(root, get_page(root, queue_url(queue, "purge")))) == [("success", 1000)]


@pytest.mark.parametrize(("language", "ambiguous"), [("en", "1,500"), ("de", "1.500")])
def test_share_is_read_in_the_users_number_format(queue, root, settings, language, ambiguous):
    settings.LANGUAGE_CODE, settings.USE_THOUSAND_SEPARATOR = language, True

    def post(share):
        return root.post(action_url(queue, "configure"), {"partition": "acme", "share": share})

    with translation.override(language):
        assert "Write 1500" in error_message(post(ambiguous))
        post("1,5")
        assert tenant_stats(queue).share == 1.5
        post("1,1250")
        page = get_page(root, queue_url(queue, "partition", key="acme"))
        post("2")
        post(page.one("#vtrr-share")["value"])
        assert tenant_stats(queue).share == 1.125


@pytest.mark.parametrize(
    ("language", "ambiguous", "spellings", "accepted"),
    [
        ("de", "10.000/d", ["10000/d", "10/d"], "0.125/s"),
        ("de", "5/1.500s", ["5/1500s", "5/1.5s"], "1.125/s"),
        ("fr", "1,500/h", ["1500/h", "1.5/h"], "1.5/h"),
        ("en", "10.000/d", ["10000/d", "10/d"], "1.5/m"),
        ("en", "1000/M", ["1000/m", "1000/30d"], "1000/30d"),
    ],
)
def test_an_ambiguous_rate_is_rejected(
    queue, root, settings, language, ambiguous, spellings, accepted
):
    settings.LANGUAGE_CODE = language

    def post(rate):
        return root.post(action_url(queue, "configure"), {"partition": "acme", "rate": rate})

    with translation.override(language):
        assert set(spellings) <= set(error_message(post(ambiguous)).rstrip(".").split())
        assert queue.partitions() == []
        post(accepted)
        assert tenant_stats(queue).rate == accepted


def test_a_rate_can_have_a_thousand_separator_in_english(queue, root):
    root.post(action_url(queue, "configure"), {"partition": "acme", "rate": "10,000/d"})
    assert tenant_stats(queue).rate == "10000/d"


# Test data, identifiers and unit symbols.
UNTRANSLATED = {"acme", "root", "orm", "msg_id", "min"}


def shout(message):
    """Translate to upper case, except for placeholders, tags and entities."""
    parts = re.split(r"(%\(\w+\)\w|%\w|\{\w*\}|<.*?>|&\w+;)", message)
    return "".join(part if n % 2 else part.upper() for n, part in enumerate(parts))


@pytest.mark.extended
def test_pages_are_translated(queue, root, small_chunks, monkeypatch):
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
    data = {"partition": "acme", "share": 2, "limit": 1, "id": "x", "task": "T"}
    pages += [
        get_page(root, queue_url(queue, one, task="T")) for one in ("pause_task", "purge_task")
    ]
    waiting = {"id": queue.jobs().jobs[0].id}
    pages.append(parse(root.post(queue_url(queue, "cancel"), waiting)))
    for action in QUEUE_ACTIONS:
        sent = form_data(root, queue, action, **data)
        pages.append(parse(root.post(action_url(queue, action, "T"), sent, follow=True)))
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
