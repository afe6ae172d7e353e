"""The benchmarks in docs/benchmarks.md. ``harness.py`` explains how they run."""
