"""Three processes with default settings are restarted in turn, for each way to join a group."""
