"""``store`` as in the contract, a queue in it with one handler, and a file."""

import pytest

from tests.contrib.liteworks.files import SMALL_CHUNK, File, send_email
from vtrr_django.contrib.liteworks import importer

pytestmark = [pytest.mark.liteworks]


@pytest.fixture
def make_queue(make_queue):
    """Also register the handler, unless ``handler`` is None."""

    def make(handler=send_email, **config):
        queue = make_queue(**config)
        if handler:
            queue.handler(handler)
        return queue

    return make


@pytest.fixture
def small_chunks(monkeypatch):
    """Import SMALL_CHUNK rows in each transaction."""
    monkeypatch.setattr(importer, "CHUNK", SMALL_CHUNK)


@pytest.fixture
def queue(make_queue):
    return make_queue()


@pytest.fixture
def file(tmp_path):
    return File(tmp_path)
