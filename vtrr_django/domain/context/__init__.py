"""The context of the running code: its job, tenant, batch, trace and environment."""
