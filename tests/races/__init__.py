"""Threads and processes that use one queue at the same time, or crash while they do."""
