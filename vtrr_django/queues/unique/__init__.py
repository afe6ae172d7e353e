"""Enqueue, merge and start unique jobs. ``domain/job/unique_keys.py`` defines the terms."""
