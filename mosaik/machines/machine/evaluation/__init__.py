"""Run the commands, queries and hooks of a `Machine` on its rows, and compute their effects."""
