"""Context variables, log fields and traces, from the code that enqueues to the job."""
