"""``RELIABLE_ENQUEUE``: save a record of each job, and send the jobs that Redis lacks."""
