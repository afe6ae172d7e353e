"""A worker doesn't save what it had counted for a tenant before that was erased."""

import pytest

from vtrr_django.models import FailedAttempt, PartitionSample, QueueTotals
from vtrr_django.queues.stats.writer import StatsReport, Writer


@pytest.mark.stores("sqlite", "postgres", "mariadb", "redis")
def test_only_the_counts_from_before_the_erasure_are_dropped(store, make_queue):
    queue, alias = make_queue(), store.history_alias
    task = queue.task(lambda self: None)

    def count_retries(*keys):
        for key in keys:
            task.enqueue(partition_key=key)
            assert queue.retry(*queue.lease(), delay=3600, reason=ValueError(key))
        return StatsReport(counted=queue.recorder.take(), holding={})

    def saved_after(report):
        Writer(queue.name, queue._database()).add(report)
        samples = PartitionSample.objects.using(alias).values_list("partition_key", flat=True)
        reasons = FailedAttempt.objects.using(alias).values_list("reason", flat=True)
        return sorted(samples), sorted(reason[-3:] for reason in reasons)

    of_another_process = count_retries("ann", "bob")
    assert queue.erase("ann").done
    assert saved_after(of_another_process) == (["bob"], ["bob"])
    assert QueueTotals.objects.using(alias).get(queue=queue.name).retried == 2
    assert saved_after(count_retries("ann")) == (["ann", "bob"], ["ann", "bob"])
