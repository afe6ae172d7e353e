"""Using the dashboard as people do."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.browser.conftest import SECRET
from tests.races.waiting import until

if TYPE_CHECKING:
    from selenium.webdriver.remote.webelement import WebElement

    from tests.browser.pages import Browser

HOME = "/vtrr/"
"""Where the site has it."""

REFUSED = "401 (Unauthorized)"
"""What a browser notes of a request without the secret, or with a wrong one."""

POLL_FASTER = """{
  const original = setTimeout;
  window.setTimeout = (callback, delay) => original(callback, delay === 2500 ? 600 : delay);
}"""

FACTS = ("ready", "scheduled", "leased", "failed", "completed", "oldest_wait", "workers")

_ROWS = """
return [...document.querySelectorAll(`#${arguments[0]} tbody tr`)].map((row) =>
  [...row.cells].map((cell) => cell.textContent));
"""

_STRAY = """
return [...document.querySelectorAll("script, style, img, iframe, object, embed, [style]")]
  .filter((one) => !one.matches("body > script:last-child, head > style"))
  .map((one) => one.outerHTML);
"""


class Board:
    """The dashboard in a browser.

    Attributes:
        browser: in which it is.
        home: its URL.
    """

    def __init__(self, browser: Browser) -> None:
        self.browser = browser
        self.home = f"{browser.site.address}{HOME}"

    def open(self, queue: str = "") -> None:
        """Open the list of queues or the page of one, anew."""
        # Away first: an address that differs by what is behind # opens no page.
        self.browser.driver.get("about:blank")
        self.browser.driver.get(f"{self.home}#/{queue}")

    def enter(self, queue: str = "", *, keep: bool = False) -> None:
        """Open it and log in."""
        self.open(queue)
        self.give(SECRET, keep=keep)
        self.wait_until_shown()

    def give(self, secret: str, *, keep: bool = False) -> None:
        """Enter a secret."""
        self.browser.fill("#secret", secret)
        if keep:
            self.browser.click("#keep")
        self.browser.click("#login button")

    def forget(self) -> None:
        """Forget the secret, should it be kept."""
        self.browser.ask("try { sessionStorage.clear() } catch {}")

    @property
    def kept(self) -> str:
        """What the browser keeps for the site, whose admin pages keep things of their own."""
        told: str = self.browser.ask(
            "return JSON.stringify([{...sessionStorage}, {...localStorage}])"
        )
        return told

    def wait_until_shown(self) -> None:
        """Wait until it shows what it has found out about the queues."""
        until(lambda: self.shown, lambda: f"the queues to be shown, not {self.browser.text!r}")

    def follow(self, queue: str) -> None:
        """Press the link to a queue, and wait until its page shows it."""
        self.browser.click(f"a[href='#/{queue}']")
        self.wait_for_queue(queue)

    def wait_for_queue(self, name):
        until(lambda: name in self.browser.texts("h1")[0] and self.shown, f"queue {name}")

    @property
    def shown(self) -> bool:
        """Whether it shows queues, and how they stand."""
        found: bool = self.browser.ask(
            "return [...document.querySelectorAll('#queues, #queue')].some((one) =>"
            " one.checkVisibility({visibilityProperty: true}))"
        )
        return found

    @property
    def asks(self) -> bool:
        """Whether it asks for the secret."""
        found: bool = self.browser.ask("return document.getElementById('login').checkVisibility()")
        return found

    def act(self, selector, *, fails=False):
        """Click a button and return the message that it produces."""
        self.browser.click(selector)
        message = self.browser.wait_for("#message")
        assert bool(self.browser.all("#toast.bad")) == fails, message
        return message

    def rows(self, table):
        """Return the text of each cell in a table."""
        return self.browser.ask(_ROWS, table)

    @property
    def facts(self):
        return dict(zip(FACTS, self.browser.texts("#facts dd"), strict=True))

    def wait_for_facts(self, **expected: str) -> None:
        """Wait until the figures of the queue are these."""
        until(
            lambda: expected.items() <= self.facts.items(),
            lambda: f"{expected}, not {self.facts}",
        )

    def wait_for_rows(self, table: str, count: int) -> list[list[str]]:
        """Wait until a table has so many rows; return them."""
        until(
            lambda: len(self.rows(table)) == count,
            lambda: f"{count} rows in {table}, not {self.rows(table)}",
        )
        return self.rows(table)

    @property
    def focused_id(self):
        return self.focused.get_attribute("id")

    @property
    def focused(self) -> WebElement:
        """What has the focus."""
        return self.browser.driver.switch_to.active_element

    def error(self, field):
        """Wait until a field is marked as invalid, and return the error that describes it."""
        selector = f"#{field}[aria-invalid=true]"
        [one] = until(lambda: self.browser.all(selector), selector)
        return self.browser.wait_for(f"#{one.get_attribute('aria-describedby')}")

    @property
    def stray(self) -> list[str]:
        """Elements and attributes that the page never has."""
        found: list[str] = self.browser.ask(_STRAY)
        return found

    @property
    def asked(self) -> list[str]:
        """The addresses the page has asked for."""
        found: list[str] = self.browser.ask(
            "return performance.getEntriesByType('resource').map((one) => one.name)"
        )
        return found
