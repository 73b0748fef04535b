"""The schema of a `Machine`, and its comparison between releases. It needs no class of the application.

* `model` describes the state, and `calls/` the commands, queries and tasks.
* `compare` lists the differences between two descriptions, and `verdicts` says what each one needs.
  They use `subtyping` and `renames`.
* `recorded` reads and writes the description in the log.
"""
