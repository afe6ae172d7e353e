"""The parts of ``Queue`` that enqueue jobs, send signals and run jobs in transactions."""
