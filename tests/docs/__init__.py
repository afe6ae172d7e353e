"""The examples and instructions in the README and the manual."""
