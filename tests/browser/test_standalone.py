"""The dashboard of ``vtrr serve``."""

import re

from tests.browser.conftest import SECRET
from tests.contrib.liteworks.files import SendEmail
from tests.liteworks.programs import Programs
from vtrr_django.client import RemoteQueue


def test_dashboard_shows_queues_as_they_are_created(board, tmp_path):
    with Programs(tmp_path) as programs:
        _, url = programs.serve("--host", "127.0.0.1", "--secret", SECRET)
        board.home = f"{url}/"
        board.enter()
        assert "no queues yet" in board.browser.text

        with RemoteQueue("emails", base_url=url, secret=SECRET) as queue:
            queue.publish(SendEmail("ann"))
            queue.ack(*queue.lease())
        board.wait_for_rows("list", 1)
        assert "no queues yet" not in board.browser.text
        board.follow("emails")
        board.wait_for_facts(completed="1")
        assert re.search(r"\d m?s ago", board.browser.text)
        board.browser.driver.get("about:blank")
