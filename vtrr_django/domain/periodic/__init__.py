"""When periodic work is due, and the names of beat's tasks."""
