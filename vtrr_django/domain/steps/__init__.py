"""Steps and loops. Each run of a job calls the task from the top, and skips the saved work."""
