"""Steps and loops, which let a job resume where it stopped.

Each *run* of a job calls the task from the top, and skips the work that earlier runs have saved.
"""
