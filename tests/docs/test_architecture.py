"""The architecture page names code that exists."""

import pkgutil
import re

import pytest

from tests.docs.pages import ROOT

PAGE = (ROOT / "docs/design/architecture.md").read_text()


def folders(parent):
    sources = (
        one for kind in ("py", "html", "css") for one in (ROOT / parent).glob(f"*/**/*.{kind}")
    )
    return {one.relative_to(ROOT / parent).parts[0] for one in sources}


def test_the_table_of_folders_has_every_folder():
    table = PAGE.partition("## Folders")[2].partition("The folders form layers")[0]
    cells = re.findall(r"^\|[^|]*\|([^|]*)\|", table, flags=re.MULTILINE)
    assert set(re.findall(r"`(\w+)`", "".join(cells))) == folders("vtrr_django")


def test_the_table_of_features_has_every_subfolder_of_queues():
    table = PAGE.partition("| Subfolder |")[2].partition("##")[0]
    cells = re.findall(r"^\|([^|]*)\|", table, flags=re.MULTILINE)
    assert set(re.findall(r"`(\w+)`", "".join(cells))) == folders("vtrr_django/queues")


@pytest.mark.extended
def test_files_exist():
    text = PAGE + (ROOT / "docs/contributors/private-interfaces.md").read_text()
    paths = re.findall(r"`([\w*/]+\.(?:py|lua))`", text)
    assert paths
    for path in paths:
        pattern = path if path.startswith("tests/") else f"vtrr_django/**/{path}"
        assert list(ROOT.glob(pattern)), path


def test_each_step_names_a_function_in_its_file():
    steps = re.findall(r"\| `([\w*/]+\.py)`[^|]*\| `([\w.]+)` \|", PAGE)
    assert steps
    for pattern, function in steps:
        module = pattern.removesuffix(".py").replace("/", ".")
        assert callable(pkgutil.resolve_name(f"vtrr_django.{module}:{function}"))
