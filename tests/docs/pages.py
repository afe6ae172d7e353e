"""Read the README and the manual. A page is named by its path in ``docs``, without ``.md``."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGES = {
    path.relative_to(ROOT).with_suffix("").as_posix().removeprefix("docs/"): path
    for path in sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
}
CODE_BLOCK = re.compile(r"^```([\w{}-]+)\n(.*?)^```", re.DOTALL | re.MULTILINE)


def read(page):
    return PAGES[page].read_text("utf-8")


def section(page, title):
    [text] = re.findall(rf"^## {title}\n(.*?)(?=^## |\Z)", read(page), re.DOTALL | re.MULTILINE)
    return text


def blocks(page, language):
    return [code for found, code in CODE_BLOCK.findall(read(page)) if found == language]


def example(page, containing):
    [code] = [code for code in blocks(page, "python") if containing in code]
    return code


def table_rows(text):
    """Return the rows that start with code, as a list of the code spans in each cell."""
    return [
        [re.findall(r"`(.+?)`", cell) for cell in row.split(" | ")]
        for row in re.findall(r"^\| (`.*) \|$", text, re.MULTILINE)
    ]
