"""Pausing, resuming and purging the jobs of one task."""
