"""The site of these tests as a process."""

import json
from typing import Any
from urllib.request import urlopen

from tests import launcher
from tests.api.server import announced_url
from tests.management.manage import environment
from tests.races.waiting import WAIT_TIMEOUT


class Site:
    """The site, started, in the databases of this run.

    Args:
        vtrr: its ``settings.VTRR``.
        settings: the module of its settings.
        warnings: what a warning is: an error, or to be ignored.
    """

    def __init__(
        self,
        vtrr: dict[str, Any],
        settings: str = "tests.browser.site.settings",
        *,
        warnings: str = "error",
    ) -> None:
        env = environment(vtrr, settings=settings)
        self._process = launcher.start("-W", warnings, "-m", "tests.browser.site", env=env)
        self.address = announced_url(self._process)

    def told(self) -> dict[str, Any]:
        """Return the reports of the browser and the log since it was last asked."""
        with urlopen(f"{self.address}/told", timeout=WAIT_TIMEOUT) as answer:  # noqa: S310 - ours
            found: dict[str, Any] = json.load(answer)
        return found

    def close(self) -> None:
        """Stop the process."""
        self._process.kill()
