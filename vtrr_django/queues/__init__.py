"""The ``Queue`` class, which connects tasks to an engine, and the registry of queues."""
