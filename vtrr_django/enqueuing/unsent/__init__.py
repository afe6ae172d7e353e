"""``RELIABLE_ENQUEUE``: keep a Redis queue's new jobs in the database until Redis has them."""
