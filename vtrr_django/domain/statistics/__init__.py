"""Histograms, estimates and their display."""
