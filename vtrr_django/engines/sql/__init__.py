"""The SQL engine, and the history that both engines write.

A partition is *eligible* (active) if a job can be leased from it. Its *head* is its next job, and
its *tag* is its virtual time. The lowest tag goes first. A *period* lasts until the queue is idle,
which resets all tags. A *plan* is a tenant's ``PARTITION_RATE`` and ``PARTITION_LIMIT``.
"""
