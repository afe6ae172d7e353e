"""The way of new jobs into a queue's store, and the base of ``Queue`` that it needs."""
