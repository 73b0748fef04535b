"""`Machine`: a state machine whose commands run on the leader, and whose changes are replicated.

* `base` has the class itself, `metaclass` guards its attributes, and `context` has what a command knows.
* `declarations/` reads the body of a subclass.
* `rows/` holds the state, `cells` converts its values, and `views/` presents it as containers.
* `evaluation/` turns a command into effects, and `indexes/` adds those of each `IndexOf`.
* `checks/` finds the stored values that a schema does not allow.
* `inspection/` shows and searches the rows without the application's code.
* `sweeps/` works on all rows of an attribute in slices, for indexes, retired fields and backfills.
* `tasks/` has the calls that a command enqueues, and that run after its commit.
* `processes/` has the child processes in which tasks may run.
* `returned/` encodes results, events and rejections, so that other releases can read them.
* `replication/` runs commands and tasks at the leader of a group, and applies the effects on every member.

These terms are used throughout; docs/glossary.md has the others.

* The *effects* of a command are its outcome, its events and its changes of rows. The log holds them.
* The log records the machine's version, schema and defaults in a spec (`MachineSpec`). The newest applied one
  is *in force*. *This code* is the class that this node runs, which may differ from it during a deployment.
  What this code has and the spec in force lacks is *pending*.
* A recorded schema or default is one that a spec holds. The word has nothing to do with records.

Other terms are defined where they belong:

* Row and head in `rows.store`; sort key, leaf and fork in `rows.collection`; cell in `cells`.
* Hook at `Hooks`, draft at `Draft`, sweep at `Sweep`, slice at `Slice`, and header at `Header`.
* Usage flag in `evaluation.pending_defaults`, and misfit in `checks.misfits`.
* Mark in `mosaik.machines.schema`, and tag and label in its `model`.
* Record in `mosaik.encoding.records`, and stored name in `mosaik.encoding.stored_names`.

Three parameters recur. `where` names an attribute or a method in error messages, as in "Shop.orders".
`check` is a function that raises once the time limit is exceeded. `drops` is the newest version whose
retired attributes and fields are deleted; see `Definition.drops`.

The core imports nothing from this package.
"""
