"""Batches: groups of jobs with counts and a callback."""
