"""The example project as ``make serve`` runs it, with a real worker."""

import contextlib
import os
import re
import sqlite3
from urllib.parse import urlsplit

import pytest

from example_project.demo.accounts import SMALL_TENANT
from example_project.uploads.processing import CHUNK_BYTES
from tests.example.test_demo import output_of, python
from tests.races.waiting import until
from tests.relay import Link, Relay

CHUNK = b"x" * CHUNK_BYTES


@pytest.fixture
def fresh():
    """The example has its own database and queue."""


@pytest.fixture
def data(tmp_path):
    return tmp_path / "data"


@pytest.fixture
def page(chromium, data):
    """The upload page of a user who is signed in."""
    from tests.browser.pages import Browser

    class Site:
        def told(self):
            return {"logged": [], "reports": []}

    command = ("-m", "example_project.serve", "--port=0", "--workers=1")
    with python(*command, VTRR_EXAMPLE_DATA=str(data)) as process:
        process.wait_for("Ctrl-C")
        browser = Browser(chromium, Site())
        chromium.get(re.search(r"http://127\.0\.0\.1:\d+/", process.out).group())
        browser.fill("[name=username]", SMALL_TENANT.username)
        browser.fill("[name=password]", SMALL_TENANT.password)
        browser.follow("main button")
        try:
            yield browser
            browser.check()
        finally:
            chromium.get("about:blank")  # Stop polling before the server ends.


def control_queue(data, method):
    program = "from example_project import wsgi; import vtrr_django as v; "
    output_of("-c", f"{program}v.get_queue('uploads').{method}()", VTRR_EXAMPLE_DATA=str(data))


@contextlib.contextmanager
def endless_file(data, name):
    """Replace an uploaded file with a pipe, so that its job can only end by being stopped."""
    with contextlib.closing(sqlite3.connect(data / "db.sqlite3")) as database:
        query = "SELECT file FROM uploads_upload WHERE original_name = ?"
        path = data / "media" / database.execute(query, [name]).fetchone()[0]
    path.unlink()
    os.mkfifo(path)
    with open(os.open(path, os.O_RDWR | os.O_NONBLOCK), "wb", buffering=0) as pipe:
        yield pipe


def write_files(folder, count):
    paths = [folder / f"{number:03}.txt" for number in range(count)]
    for path in paths:
        path.write_text(path.name)
    return paths


def upload(page, paths):
    page.one("[type=file]").clear()
    page.one("[type=file]").send_keys("\n".join(map(str, paths)))
    page.click("#upload-submit")
    until(page.one("#upload-submit").is_enabled, "the upload to end")


def stored_files(data):
    return len(list(data.glob("media/*/originals/*")))


def test_repeating_an_interrupted_upload_stores_each_file_once(page, data, tmp_path):
    *files, other = write_files(tmp_path, 6)
    page.allow("net::ERR_")
    with Relay("127.0.0.1", urlsplit(page.driver.current_url).port) as relay:
        page.driver.get(f"http://127.0.0.1:{relay.port}/")
        page.ask("limits.files = 2")
        # The second of three requests succeeds, but its response is lost.
        relay.trap(files[2].name, reply="201 Created", action=lambda _: relay.go_down(Link.cut))
        with relay.down(fault=lambda link: None):
            upload(page, files)
            assert "The connection was lost" in page.wait_for("#upload-errors")
        assert stored_files(data) == 4

        page.driver.refresh()
        upload(page, [other])
        upload(page, files)
        assert stored_files(data) == 6
        assert page.texts("#upload-note") == ["Skipped 4 files that had already been received."]

        upload(page, files)  # This time, the user wants a second copy.
        assert stored_files(data) == 11
        assert page.texts("#upload-note") == [""]


def test_all_files_of_a_large_upload_are_reachable_without_a_reload(page, tmp_path):
    files = write_files(tmp_path, 51)
    upload(page, files)
    until(lambda: len(page.all(".row")) == 50, "the first page")
    assert [part.text for part in page.all(".pages > *")] == ["", "Page 1 of 2", "Older"]

    page.follow("[rel=next]")

    assert page.texts(".row .name") == [files[0].name]
    assert [part.text for part in page.all(".pages > *")] == ["Newer", "Page 2 of 2", ""]


def test_the_bar_moves_and_cancelling_stops_the_work(page, data, tmp_path):
    files = {"<b>first.txt": b"one", "endless.txt": CHUNK * 4, "last.txt": b"three"}
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    control_queue(data, "pause")
    page.one("[type=file]").send_keys("\n".join(str(tmp_path / name) for name in files))
    page.click("#upload-submit")
    assert page.wait_for(".batch .status") == "0 of 3"
    bar = page.one(".batch progress")
    assert bar.get_property("position") == 0

    with endless_file(data, "endless.txt") as pipe:
        control_queue(data, "resume")
        assert pipe.write(CHUNK) == CHUNK_BYTES
        until(lambda: "Reading: 25%" in page.text, lambda: f"the file's progress in {page.text}")
        until(lambda: bar.get_property("value") == 1, "the bar to move")

        page.click(".batch button")
        until(lambda: page.texts(".batch .status") == ["Cancelling…"], "the request to cancel")

        def feed_and_read_summary():
            pipe.write(CHUNK)
            return page.texts(".batch .summary")[0]

        assert until(feed_and_read_summary, "the summary") == "Files: 1 done, 2 cancelled."

    until(lambda: page.texts(".row .state") == ["Cancelled", "Cancelled", "Done"], "the states")
    assert page.texts(".row .name") == list(reversed(files))
    assert not bar.is_displayed()
