"""Storage engines. ``sql`` and ``redis`` implement ``base``, and both use ``shared``'s tables."""
