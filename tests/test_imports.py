"""Modules that are imported by name, which import-linter cannot see."""

import re
from pathlib import Path

import grimp
import pytest

import vtrr_django
from vtrr_django.domain.job import Attempt, LeasedJob

BY_NAME = re.compile(r'import_(?:string|module)\(\s*"(vtrr_django[\w.]*)"')


@pytest.mark.extended
def test_no_import_cycle_hides_in_a_string():
    graph, root = (
        grimp.build_graph("vtrr_django", cache_dir=None),
        Path(vtrr_django.__file__).parent,
    )
    imports = [
        (".".join(path.relative_to(root.parent).with_suffix("").parts), name)
        for path in root.rglob("*.py")
        for name in BY_NAME.findall(path.read_text())
    ]
    assert imports
    for importer, name in imports:
        imported = name if name in graph.modules else name.rpartition(".")[0]
        assert not graph.chain_exists(imported, importer.removesuffix(".__init__")), name


def test_a_workers_processes_can_unpickle_the_jobs_of_another_release():
    modules = LeasedJob.__module__, Attempt.__module__
    assert modules == ("vtrr_django.domain.job", "vtrr_django.domain.attempts")
