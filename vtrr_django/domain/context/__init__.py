"""What surrounds the running code: its job, tenant, trace and environment."""
