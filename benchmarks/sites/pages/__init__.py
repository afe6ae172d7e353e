"""The site for the pages benchmark. This module is also its URLconf."""

from __future__ import annotations

from django.contrib import admin
from django.urls import path

from benchmarks.sites.pages import data, scenarios, stats
from benchmarks.sites.pages.visitor import Visitor, staff_user
from benchmarks.sites.stores import gather_statistics

urlpatterns = [path("admin/", admin.site.urls)]


def fill(scale: float) -> None:
    """Create the test data."""
    data.fill_live(scale)
    data.fill_history(scale)
    stats.fill_stats(scale)
    stats.fill_log(staff_user().pk, scale)
    gather_statistics()


def open_pages(scale: float, rounds: int, only: str) -> list[tuple[str, int, float]]:
    """Return the name, queries and seconds of every page whose name contains ``only``."""
    visitor = Visitor(rounds, only)
    scenarios.walk(visitor, data.tenants_of("uploads", scale))
    return visitor.pages
