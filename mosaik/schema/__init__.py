"""The schema of a `Machine`, and its comparison between releases. It needs no class of the application.

* `model` describes all that a machine stores or passes, and `wire` how its calls are encoded.
* `compare` lists the differences between two descriptions, and `verdicts` says what each one needs.
  They use `subtyping` and `renames`.
* `calls/` rewrites encoded calls for a receiver with other code.
* `recorded` reads and writes the description in the log.
"""
