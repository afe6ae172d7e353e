"""What the admin, the API, commands and logs report about queues, tenants and jobs."""
