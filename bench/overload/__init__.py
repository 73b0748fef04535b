"""Floods of commands, and what other callers get meanwhile."""
