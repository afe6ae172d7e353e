"""Jobs that workers enqueue periodically, above the engines.

A row only records the time up to which a schedule has fired, so two releases with different timings
can share it. Maintenance fires schedules directly, because a job that did so could wait behind
others.
"""
