"""The two programs that people start: ``make demo`` and ``make serve``."""

from __future__ import annotations

import argparse
import contextlib
import re
import sqlite3
from pathlib import Path

import pytest

from example_project.accounts import ACCOUNTS, SMALL_TENANT
from example_project.browser import Browser, File
from example_project.demo import DemoFailed, check_fairness
from example_project.fairness_report import Run, most_overtaken
from tests.example.site_process import run_demo, serve
from tests.races.waiting import PATIENCE, until

WORKERS = 2
SMALL = 3


@pytest.mark.slow
def test_the_demo_ends_by_itself_and_the_small_tenant_was_not_kept_waiting(tmp_path):
    sizes = ("--big=30", f"--small={SMALL}", f"--workers={WORKERS}")
    result = run_demo(*sizes, "--keep", f"--deadline={PATIENCE}", TMPDIR=str(tmp_path))

    assert result.returncode == 0, result.stdout + result.stderr
    figures = r"\|( +\d+\.\d\d){3} +\|( +\d+\.\d\d){3}$"
    assert re.search(rf"^bigcorp +30 +{figures}", result.stdout, re.MULTILINE)
    assert re.search(rf"^solo +3 +{figures}", result.stdout, re.MULTILINE)
    assert "█" in result.stdout
    [database] = tmp_path.glob("*/db.sqlite3")
    assert str(database.parent) in result.stdout
    assert _overtaken_by_the_big_tenant(database) <= most_overtaken(SMALL, WORKERS) == 9


def _overtaken_by_the_big_tenant(database: Path) -> int:
    """Return how many of the big tenant's jobs began while the small tenant's waited."""
    with contextlib.closing(sqlite3.connect(database)) as connection:
        ((count,),) = connection.execute(
            """
            WITH jobs AS (
                SELECT username, j.created_at, claimed_at FROM vtrr_django_completedjob j
                JOIN auth_user u ON CAST(u.id AS TEXT) = j.partition_key
            )
            SELECT count(*) FROM jobs WHERE username = 'bigcorp'
            AND claimed_at > (SELECT min(created_at) FROM jobs WHERE username = 'solo')
            AND claimed_at < (SELECT max(claimed_at) FROM jobs WHERE username = 'solo')
            """
        )
    return int(count)


def test_a_demo_that_was_not_fair_fails():
    runs = [
        Run(tenant="bigcorp", arrival=0, start=number, end=number + 1) for number in range(1, 60)
    ]
    runs.append(Run(tenant="solo", arrival=0.5, start=11, end=12))
    options = argparse.Namespace(small=1, workers=1)

    with pytest.raises(DemoFailed, match=r"\b10\b"):
        check_fairness(options, runs)


def test_a_demo_that_fails_says_so_and_leaves_nothing(tmp_path):
    result = run_demo("--deadline=0.5", TMPDIR=str(tmp_path))

    assert result.returncode == 1
    assert "0.5" in result.stderr
    assert list(tmp_path.iterdir()) == []


def test_a_mistyped_engine_is_reported_without_a_traceback():
    result = run_demo(VTRR_ENGINE="reddis")

    assert result.returncode == 1
    assert "VTRR_ENGINE" in result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.slow
def test_the_site_processes_uploads_until_it_is_stopped(tmp_path):
    with serve(tmp_path) as site:
        for account in ACCOUNTS:
            assert re.search(rf"{account.username}.*{account.password}", site.printed)
        with pytest.raises(PermissionError):
            Browser(site.address).sign_in(SMALL_TENANT.username, "wrong")
        browser = site.browser()
        [pk] = browser.upload([File("notes.txt", b"one two\nthree\n")])
        until(lambda: browser.state()["counts"]["done"], "the upload to be processed")
        [row] = browser.state()["uploads"]
        assert row["id"] == pk
        assert re.findall(r"\d+", row["facts"])[:2] == ["2", "3"]  # Lines and words.
        assert site.stop() == 0
        assert site.started() == {}
