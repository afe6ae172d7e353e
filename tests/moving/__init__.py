"""Moving a queue's jobs to another database or engine."""
