"""Find, pause and resume one task. No index has its jobs, so these read pages of jobs."""
