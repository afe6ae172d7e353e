"""The steps inside the SQL engine at which tests pause a thread or simulate a crash.

These races can't be reproduced from outside. This table keeps the private names in one place.
"""

from operator import attrgetter

from vtrr_django.db.procedures import Procedures
from vtrr_django.engines.sql import partitions

STEPS = {
    "end busy period": "_partitions._end_period",
    "find inactive partitions": "_partitions.changed_by_jobs",
    "refresh partitions": "_partitions.refresh",
    "refresh locked partitions": "_partitions._refresh_locked",
    "read next jobs": "_partitions._heads",
    "update partitions after finish": "_partitions.after_finish",
    "save leased partitions": "_leaser._save_partitions",
    "sweep": "_reclaimer.sweep",
    "promote jobs": "_reclaimer._promoter.promote",
    "resolve requeue conflicts": "_enqueuer._resolve_conflicts",
}


def wrap_step(monkeypatch, queue, step, wrapper):
    """Replace a step of the queue's engine with ``wrapper(original)``."""
    monkeypatch.setattr(Procedures, "usable", False)  # These are steps of the portable code.
    if step == "count running jobs":
        owner, name = partitions, "leased_counts"
    else:
        path, _, name = STEPS[step].rpartition(".")
        owner = attrgetter(path)(queue.engine)
    monkeypatch.setattr(owner, name, wrapper(getattr(owner, name)))
