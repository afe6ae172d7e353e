"""The kinds of loop. Each has a reader, which gives it its items from a saved position.

``elements.py`` reads any iterable, ``pages.py`` a function of a cursor, and ``querysets.py`` a
queryset. To add a kind, subclass ``ItemReader`` from ``base.py``, and return it from ``choice.py``.
"""
