"""Rates, throttles, concurrency limits and backlog limits."""
