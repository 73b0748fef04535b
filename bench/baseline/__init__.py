"""This working tree against an earlier commit: puts through an observer, and replay of the log."""
