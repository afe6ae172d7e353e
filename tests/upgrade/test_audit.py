"""The rolling upgrade's audit notices each kind of fault."""

from contextlib import closing

import pytest

from tests.races.journal import Journal
from tests.upgrade.audit import audit

REQUESTS = "requested L a, requested L b"


@pytest.mark.parametrize(
    ("entries", "faults"),
    [
        ("expected job a, expected step a, ran step a old, ran job a new", {}),
        ("expected job a, expected step a, ran step a old", {"Lost jobs": 1}),
        ("expected job a, expected step a, ran job a old", {"Lost steps": 1}),
        ("expected job a, ran job a old, ran job a new", {"Repeated jobs": 1}),
        ("expected step a, ran step a old, ran step a new, ran step a old", {"Repeated steps": 2}),
        (f"{REQUESTS}, requested M c, entered M c, entered L a, left L, entered L b", {}),
        (f"{REQUESTS}, entered L a, entered L b", {"Lock violations": 1}),
        (f"{REQUESTS}, entered L b, left L, entered L a", {"Lock violations": 1}),
        ("wrong total", {"Wrong values": 1}),
    ],
)
def test_faults_are_counted(tmp_path, entries, faults):
    with closing(Journal(tmp_path / "journal")) as journal:
        for entry in entries.split(","):
            journal.say(*entry.split())
        assert {kind: len(found) for kind, found in audit(journal).items() if found} == faults
