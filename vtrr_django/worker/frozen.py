"""Use the store for worker processes in which C code holds the GIL. The parent itself cannot."""

from __future__ import annotations

from collections.abc import Callable, Collection

from vtrr_django.worker.watched import WatchedProcess


class FrozenProcesses:
    """Has a healthy process renew the leases of frozen ones, and check for their forced stops.

    If a freeze lasts and no process is healthy, this starts a *standby*, which runs no jobs.
    """

    def __init__(self, start: Callable[..., WatchedProcess | None]) -> None:
        self._start = start
        self._standby: WatchedProcess | None = None

    def update(self, processes: Collection[WatchedProcess], helper: WatchedProcess | None) -> None:
        """Send the requests that are due to ``helper``, or else to the standby."""
        frozen = [process for process in processes if process.is_frozen]
        if not frozen:
            self._dismiss_standby(processes)
            return
        due = [process for process in frozen if process.claim_check()]
        if due and helper is None and self._standby is None:
            # If it cannot load the project, it is not started again during this freeze.
            self._standby = helper = self._start(stopped=True, on_hold=True)
        elif helper is None and self._standby in processes:
            helper = self._standby
        if helper is None:
            return
        for renewal in [one for process in frozen for one in process.renewals()]:
            helper.channel.send("renew", renewal)
        for process in due:
            helper.channel.send("check", process.assignment.prefix)

    def _dismiss_standby(self, processes: Collection[WatchedProcess]) -> None:
        standby, self._standby = self._standby, None
        if standby is not None and standby in processes:
            standby.channel.send("stop")
