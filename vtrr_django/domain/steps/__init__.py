"""Steps and loops, which let a job resume where it stopped."""
