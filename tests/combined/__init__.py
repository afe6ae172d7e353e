"""Features that are used together, such as batches, locks, limits and unique jobs."""
