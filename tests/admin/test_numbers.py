"""Numbers that forms, scripts and charts read are never localized."""

import pytest
from django.utils.formats import localize

from tests.admin.helpers import (
    add,
    add_worker,
    all_urls,
    choose,
    fill,
    get_page,
    messages,
    parse,
    queue_url,
    start,
    submit,
)
from tests.contract.jobs import put
from vtrr_django.models import (
    CompletedJob,
    FailedJob,
)


@pytest.mark.stores("sqlite")
@pytest.mark.parametrize("language", ["de", pytest.param("fa", marks=pytest.mark.slow)])
def test_numbers_are_not_localized(queue, root, settings, limits, small_batches, language):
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
        if page.select("#changelist"):  # Django localizes its own counters there.
            assert "¤" not in page.one(".vtrr-listed").text
            for element in page.descendants:
                assert "¤" not in str(element.attrs | {"data-actions-icnt": ""})
        else:
            assert "¤" not in page.html, page.url
    inputs = [
        one["value"] for page in pages for one in page.select(".vtrr-setting input", type="text")
    ]
    assert inputs == ["1234.5", "12345"]


@pytest.mark.stores("sqlite")
def test_purge_count_has_no_thousands_separator(queue, root):
    put(queue.engine, *["acme"] * 1000)
    assert messages(submit(root, get_page(root, queue_url(queue, "purge")))) == [("success", 1000)]
