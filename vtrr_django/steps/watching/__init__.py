"""Notice what a later run would lose. This only reads, so a false alarm never changes a value.

``watch.py`` compares a task's variables before and after a step or an item. It gets their
``contents.py``, and learns from ``source.py`` and ``reads.py`` which of them the task still needs.
"""
