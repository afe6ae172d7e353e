"""Rates, throttles, concurrency limits and backlog limits, above the engines."""
