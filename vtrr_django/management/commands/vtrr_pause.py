"""The ``vtrr_pause`` command."""

from __future__ import annotations

from typing import Any

from vtrr_django.domain.calls.all_tenants import or_all
from vtrr_django.management.commands._base import TenantCommand, describe_backlog, describe_scope


class Command(TenantCommand):
    """Pause a queue or one tenant."""

    progress = ("", "paused")
    help = (
        "Pauses a queue or one tenant. Running jobs will finish. No new jobs will start until you "
        "run vtrr_resume. Jobs can still be enqueued."
    )

    def handle(self, *args: Any, **options: Any) -> None:
        queue, key = self.select(options)
        queue.pause(or_all(key))
        self.info(
            f"Paused {describe_scope(key, queue)}. Running jobs will finish. No new jobs will "
            "start.\n"
            f"{describe_backlog(queue, key)}",
            options,
        )
