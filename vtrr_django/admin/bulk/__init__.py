"""Requeue, copy or discard any number of failed jobs, over as many requests as that takes."""
