"""The cost of everyday operations, in Python calls."""
