"""The benchmarks in docs/design/benchmarks.md. ``harness.py`` explains how they run."""
