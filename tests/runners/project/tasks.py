"""Declare the tasks in a worker or a server."""

from tests.runners.project.jobs import Plan

Plan.current().declare()
