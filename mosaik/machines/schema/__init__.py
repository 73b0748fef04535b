"""Describe a `Machine` as plain data, and compare two such schemas without the application's classes.

* `model` describes all that a machine stores or passes, and `wire` how its calls are encoded.
* `compare` lists the differences between two schemas, and `verdicts` says what each one needs.
  They use `subtyping` and `renames`.
* `calls/` rewrites encoded calls for a receiver with other code.
* `constant_defaults` and `computed_defaults` tell whether a default is the same in every process.
* `spec` reads and writes the `MachineSpec` in the log, whose `contents` are a schema with its defaults and
  its `history`. `spec_changes` says in words how two of those differ.

A *call* is an encoded command, query or task with its arguments. A *mark* is an annotation for mosaik in the
application's code, such as `Since`, `Retired` or `Local`. See `calls.tree.Part` for the parts of a call, and
`Schema` for the tags of classes.
"""
