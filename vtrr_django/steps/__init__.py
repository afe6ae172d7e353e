"""Resumable jobs. Each run of a job calls the task from the top, and skips the saved work.

Start at ``calls.py``. It creates a ``Step`` (``step.py``), a ``Loop`` (``loops.py``) or a
``StateVariable`` (``variables.py``). A loop gets its items from one of the ``readers``.
Both are ``watching`` for changes that a later run would lose.
"""
