"""What is done at a fork."""

import os

from vtrr_django.domain.forks import at_fork


def test_nothing_is_done_where_nothing_is_forked(monkeypatch):
    monkeypatch.delattr(os, "register_at_fork")
    calls = []
    at_fork(after_in_child=lambda: calls.append(1))
    assert calls == []
