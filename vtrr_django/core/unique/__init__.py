"""Unique jobs: how requests join them, how duplicates are merged, and when they may start."""
