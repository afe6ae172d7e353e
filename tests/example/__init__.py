"""The example project and its demo."""
