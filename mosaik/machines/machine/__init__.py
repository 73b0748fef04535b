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

* A *row* is one stored attribute or one element of a container. It has a *sort key*, a key and a value. A
  *cell* is an encoded key or value. A *record* is an instance of a class with fields, such as a dataclass.
* The *effects* of a command are its outcome, its events and its *changes* of rows. The log holds them.
* A *machine spec*, or *spec*, is what the log records about the machine: its version, schema and defaults.
  The newest applied one is *in force*. *This code* is the class that this node runs, which may differ from it
  during a deployment. What this code has and the spec in force lacks is *pending*.
* A *hook* is `migrate` or `on_new_cluster`.
* A *mark* is an annotation for mosaik in the application's code, such as `Since`, `Retired` or `Local`.
* A *tag* is the name of a class in a schema. An attribute, field or class has a *stored name* in the rows,
  and a *label*, which is its name in this code.
* A *recorded* schema or default is one that a spec holds. The word has nothing to do with records.

Other terms are defined by the module that owns them: *head* by `rows.store`, *leaf* and *fork* by
`rows.collection`, *header* by `cells`, *draft* by `evaluation.draft`, *usage flag* by
`evaluation.pending_defaults`, *misfit* by `checks.misfits`, and *sweep* and *slice* by `sweeps`.

Three parameters recur. `where` names an attribute or a method in error messages, as in "Shop.orders".
`check` is a function that raises once the time limit is exceeded. `drops` is the newest version whose
retired attributes and fields are deleted; see `Definition.drops`.

The core imports nothing from this package.
"""
