"""Tasks that do nothing, on three members and in a DBOS queue."""
