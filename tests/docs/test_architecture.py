"""The architecture page names code that exists."""

import pkgutil
import re

import pytest

from tests.docs.pages import ROOT

PAGE = (ROOT / "docs/design/architecture.md").read_text()


def test_the_table_of_folders_has_every_package():
    table = PAGE.partition("## Folders")[2].partition("The folders form layers")[0]
    cells = re.findall(r"^\|[^|]*\|([^|]*)\|", table, flags=re.MULTILINE)
    packages = {path.parent.name for path in ROOT.glob("vtrr_django/*/__init__.py")}
    assert set(re.findall(r"`(\w+)`", "".join(cells))) == packages


@pytest.mark.extended
def test_files_exist():
    paths = re.findall(r"`([\w*/]+\.(?:py|lua))`", PAGE)
    assert paths
    for path in paths:
        pattern = path if path.startswith("tests/") else f"vtrr_django/**/{path}"
        assert list(ROOT.glob(pattern)), path


def test_each_step_names_a_function_in_its_file():
    steps = re.findall(r"\| `([\w*/]+\.py)`[^|]*\| `([\w.]+)` \|", PAGE)
    assert steps
    for pattern, function in steps:
        for path in ROOT.glob(f"vtrr_django/{pattern}"):
            module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
            assert callable(pkgutil.resolve_name(f"{module}:{function}"))
