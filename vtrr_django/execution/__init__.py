"""The path from a leased job to its stored outcome, shared by every runner."""
