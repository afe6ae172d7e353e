"""Pause, resume and purge one task. No index has a task's jobs, so these read pages of jobs."""
