"""Batches: groups of jobs with counts and a callback.

A batch has a row for each member instead of counters. Recording a member's end twice is then
harmless, and members don't wait for one row's lock. Engines recognize a member by a text in its
payload, so other jobs cost no query.
"""
