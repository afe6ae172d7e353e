"""What workers call on a local queue: leasing, starting and completing its jobs."""
