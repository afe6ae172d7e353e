"""The ``vtrr_purge`` command."""

from __future__ import annotations

from functools import partial
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.domain.values import pluralize
from vtrr_django.management.commands._base import TenantCommand
from vtrr_django.management.commands._messages import count_waiting, describe_scope
from vtrr_django.management.commands._options import add_noinput_argument, only_value, select_queue
from vtrr_django.management.commands._tasks import add_task_argument, for_each_task
from vtrr_django.queues import left_behind, purging
from vtrr_django.queues.all_tenants import or_all
from vtrr_django.queues.enqueuing.unsent import pending as unsent
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports import orphans


class Command(TenantCommand):
    """Delete the waiting jobs of a queue, a tenant or a task."""

    progress = ("job", "deleted")
    changes_all_tenants = True
    help = (
        "Permanently deletes all waiting (ready or scheduled) jobs of a queue, a tenant or a "
        "task. Running jobs will finish. Completed and failed jobs are kept."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        add_task_argument(parser, "Delete only this task's jobs. You can omit its module.")
        parser.add_argument(
            "--orphaned",
            action="store_true",
            help="Instead, give up the jobs and settings in the stores that the queue used before.",
        )
        add_noinput_argument(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        key = only_value(options["partition"], "--tenant", "tenant")
        task = only_value(options.get("task"), "--task", "task")
        if options.get("orphaned") and (key is not None or task is not None):
            flag = "--task" if key is None else "--tenant"
            raise CommandError(f"--orphaned applies to a whole queue, so omit {flag}.")
        if task is not None:
            if options["queue"] is not None:
                select_queue(options["queue"])  # This refuses a second queue.
            for_each_task(options, partial(self._purge_task, key, options), *self.progress)
            return
        queue, key = self.select(options)
        if options.get("orphaned"):
            self._purge_orphaned(queue, options)
            return
        if options["interactive"]:
            ready, scheduled = count_waiting(queue, key)
            ready += unsent.count(queue, key)
            if not ready + scheduled:
                self.info(f"There are no waiting jobs for {describe_scope(key, queue)}.", options)
                return
            self.confirm(
                "purge",
                f"This will permanently delete {pluralize(ready + scheduled, 'job')} ({ready:,} "
                f"ready, {scheduled:,} scheduled) from {describe_scope(key, queue)}, plus any that "
                "are enqueued in the meantime.",
            )
        removed = queue.purge(or_all(key))
        self.info(
            f"Deleted {pluralize(removed, 'job')} from {describe_scope(key, queue)}.", options
        )

    def _purge_task(
        self, key: str | None, options: dict[str, Any], queue: Queue, name: str
    ) -> None:
        self.warn_if_unknown(queue, key, options)
        self._purge_waiting(queue, name, key, options)
        if running := purging.count_running(queue, name, key):
            self.info(f"Still running, and may be retried: {pluralize(running, 'job')}.", options)

    def _purge_waiting(
        self, queue: Queue, name: str, key: str | None, options: dict[str, Any]
    ) -> None:
        scope = describe_scope(key, queue)
        if options["interactive"]:
            if not (count := purging.count(queue, name, key)):
                self.info(f"Task {name} has no waiting jobs for {scope}.", options)
                return
            self.confirm(
                "purge",
                f"This will permanently delete {pluralize(count, 'job')} of task {name} from "
                f"{scope}, plus any that are enqueued in the meantime.",
            )
        removed = pluralize(queue.purge_task(name, or_all(key)), "job")
        self.info(f"Deleted {removed} of task {name} from {scope}.", options)

    def _purge_orphaned(self, queue: Queue, options: dict[str, Any]) -> None:
        kept = left_behind.place(queue.engine.store_id, queue.config.database)
        if options["interactive"] and (found := left_behind.find([queue.engine], with_empty=True)):
            self.confirm(
                "purge",
                f"{' '.join(map(orphans.describe, found))} This will permanently give up all of "
                f"that, and keep only {kept}. The other jobs count as cancelled, and lose their "
                "saved steps and locks.",
            )
        jobs = pluralize(left_behind.purge(queue), "orphaned job")
        self.info(f"Deleted {jobs}. Queue {queue.name} now uses only {kept}.", options)
