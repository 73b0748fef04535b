"""Run the commands, queries and migrations of a `Machine`, and compute the changes that the log will hold."""
