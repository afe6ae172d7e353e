"""The steps inside the SQL engine at which tests pause a thread or simulate a crash.

These races can't be reproduced from outside. This table keeps the private names in one place.
"""

from operator import attrgetter

from vtrr_django.engines.sql import partitions

STEPS = {
    "end busy period": "_busy_period._end_period",
    "find inactive partitions": "_candidates.awaiting",
    "refresh partitions": "_partitions.refresh",
    "refresh locked partitions": "_partitions._refresh_locked",
    "read next jobs": "_partitions._heads",
    "update partitions after finish": "_partitions.settle",
    "save leased partitions": "_claimer._store_lines",
    "resolve requeue conflicts": "_inserter._out_of_the_way",
}


def wrap_step(monkeypatch, queue, step, wrapper):
    """Replace a step of the queue's engine with ``wrapper(original)``."""
    if step == "count running jobs":
        owner, name = partitions, "leased_counts"
    else:
        path, _, name = STEPS[step].rpartition(".")
        owner = attrgetter(path)(queue.engine)
    monkeypatch.setattr(owner, name, wrapper(getattr(owner, name)))
