"""No queue or tenant waits indefinitely while others keep a worker busy."""
