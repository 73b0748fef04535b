"""Running the code of a `Machine`: from rows, a command and its context to effects."""
