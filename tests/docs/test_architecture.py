"""The architecture page names code that exists."""

import pkgutil
import re

import pytest

from tests.docs.pages import ROOT

PAGE = (ROOT / "docs/design/architecture.md").read_text()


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
