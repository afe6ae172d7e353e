"""The site as a process: it prints its URL and serves until it is killed."""

import sys
from typing import Any

import django
from django.contrib.staticfiles.handlers import StaticFilesHandler
from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler
from django.core.wsgi import get_wsgi_application

from tests.browser.site.choices import CHUNK


class _Quiet(WSGIRequestHandler):
    def log_message(self, format: str, *args: Any) -> None:
        """Say nothing of each request."""


def main() -> None:
    """Serve until the test run ends, however it ends."""
    django.setup()
    from vtrr_django.admin.bulk import chunks

    # A few batches of a few letters, not several of thousands, make a long run.
    chunks.REQUEST_SECONDS, chunks.CHUNK_SIZE = 0.0, CHUNK  # type: ignore[misc]
    server = ThreadedWSGIServer(("127.0.0.1", 0), _Quiet)
    server.set_app(StaticFilesHandler(get_wsgi_application()))
    sys.stdout.write(f"http://127.0.0.1:{server.server_port}\n")
    sys.stdout.flush()
    server.serve_forever()


if __name__ == "__main__":
    main()
