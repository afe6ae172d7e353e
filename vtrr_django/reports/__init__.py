"""What the admin, the API, commands and checks read about several queues or tenants."""
