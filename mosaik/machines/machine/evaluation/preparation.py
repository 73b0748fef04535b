"""`Preparation`: runs `migrate` and adapts the stored state, so that a new version or schema can take effect.

Theory of operation
-------------------
The preparation changes a draft while commands wait. Its effects become visible when the new spec comes into
force. In order:

1. The hooks run: `on_new_cluster` if a cluster has begun, and `migrate` for each new version.
2. A `Transition` makes the rows fit the new schema. What `migrate` has stored is checked, and so are the
   calls of timers and tasks.
3. Small indexes are built. Sweeps are started for large ones, and for retired values in large attributes.
"""

from collections.abc import Callable, Container, Mapping
from contextlib import AbstractContextManager, closing
from functools import partial
from typing import Any, Final, NamedTuple

from mosaik.encoding.records import retired_of
from mosaik.errors import DuplicateKey
from mosaik.machines.machine.declarations.defaults import Defaults
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.machines.machine.evaluation.commands_in_force import (
    CommandsInForce,
)
from mosaik.machines.machine.evaluation.contradictions import contradicted_defaults
from mosaik.machines.machine.evaluation.declared_types import require_no_more_wrong_values
from mosaik.machines.machine.evaluation.draft import Draft
from mosaik.machines.machine.evaluation.effects import (
    CommandEffects,
    CommandStatus,
)
from mosaik.machines.machine.evaluation.held_calls import require_held_calls_fit
from mosaik.machines.machine.evaluation.pending_defaults import (
    clear_usage_flags,
    drop_unused,
    set_usage_flags,
)
from mosaik.machines.machine.evaluation.recorded_defaults import read_defaults
from mosaik.machines.machine.evaluation.row_check import RowCheck, needs_row_check
from mosaik.machines.machine.evaluation.transaction import Transaction
from mosaik.machines.machine.evaluation.transition import Transition
from mosaik.machines.machine.evaluation.workspace import Workspace
from mosaik.machines.machine.indexes.declaration import DeclaredIndex
from mosaik.machines.machine.indexes.keeper import IndexScope, drop_obsolete, outdated_indexes
from mosaik.machines.machine.rows.store import DEFINE, DROP, VALUE, Change, Rows
from mosaik.machines.machine.sweeps import planning
from mosaik.machines.machine.sweeps.backfills import complete_backfills
from mosaik.machines.machine.sweeps.store import Sweep
from mosaik.machines.machine.tasks import lifecycle
from mosaik.machines.machine.tasks.store import TaskStore, has_had_tasks
from mosaik.machines.machine.views.access import Access
from mosaik.machines.schema.calls.retired import recorded_calls
from mosaik.machines.schema.spec import call_defaults_of, contents_of, structure_of
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.state_machine.protocol.context import ApplyContext
from mosaik.state_machine.protocol.schema_change import RowDoesNotFit, describe_refusals

#: The version up to which the rows are migrated.
MIGRATED: Final = "@version"
#: The argument of `on_new_cluster`, while that hook is due.
ORIGIN: Final = "@origin"


class InForce(NamedTuple):
    """The group's current version and schema from the log (`spec`), with the objects derived from them."""

    spec: MachineSpec
    schema: RowSchema
    defaults: Defaults
    workspace: Workspace
    commands: CommandsInForce


class Hooks(NamedTuple):
    """What is needed to call a machine's two *hooks*, `migrate` and `on_new_cluster`.

    `in_transaction` opens a transaction on the leader's working copy of the state. The machine's attributes
    are then read and written through that transaction.
    """

    machine: Any
    context: ApplyContext
    in_transaction: Callable[[int, Workspace], AbstractContextManager[Transaction]]
    is_replica: bool


class Preparation:
    """Computes the changes that take the state from the current version and schema to those in `spec`.

    At the start of a cluster, `spec` is the current one, and the preparation only serves to run
    `on_new_cluster` and `migrate`.
    """

    def __init__(
        self,
        definition: Definition,
        old: InForce,
        spec: MachineSpec,
        draft: Draft,
        hooks: Hooks,
        budget: Budget,
    ) -> None:
        self._definition = definition
        self._old = old
        self._spec = spec
        self._draft = draft
        self._rows = rows = draft.rows
        self._hooks = hooks
        self._budget = budget
        self._effects = CommandEffects(CommandStatus.SUCCEEDED, None)
        self._reached: int = rows.value(MIGRATED, 1)
        self._schema = schema = definition.row_schema(spec)
        state = definition.state
        self._final = Workspace(state, schema, read_defaults(state, schema), spec.version)
        # A spec without a schema refuses no member's code, so some leader might not maintain an index. Under
        # such a spec, only a test harness builds the indexes that this code declares.
        may_index = contents_of(spec).schema is not None or not hooks.is_replica
        recorded = schema.stored.attributes if may_index else {}
        self._indexes = {name: it for name, it in self._final.indexes.items() if name in recorded}
        self._defaults = _defaults_before(definition, old, rows, spec)

    def run(self) -> CommandEffects:
        """Run `on_new_cluster` and `migrate` if due, and fit the state to the new schema.

        Return the changes and events for the log.
        """
        old, spec, rows = self._old.spec, self._spec, self._rows
        migrates = self._reached < spec.version
        is_other = structure_of(spec) != structure_of(old)
        if is_other and (refusals := contradicted_defaults(self._definition, old, rows.heads)):
            raise RowDoesNotFit(describe_refusals(refusals))
        self._prepare_tasks()
        outdated = set[str]() if is_other else outdated_indexes(self._indexes, rows)
        # `migrate` may still read an index that its version retires.
        self._keep_only(self._final.indexes)
        state, check = self._definition.state, self._budget.check
        transition = Transition(state, self._old.schema, self._defaults, rows, self._add, check)
        found = rows.fork() if migrates else None
        if migrates:
            transition.convert(self._schema)
        self._run_hooks(transition)
        self._keep_only(self._indexes)
        planning.require_no_backfill_of_retired(self._definition, rows, old, spec)
        deletions = self._fit_rows(transition) if migrates or is_other else []
        if found is not None:
            self._require_declared_types(found)
        if migrates or recorded_calls(spec) != recorded_calls(old):
            require_held_calls_fit(self._definition, rows, old, spec, check)
        # An earlier version may lack an attribute whose default would be written.
        if spec.version == self._hooks.machine.version:
            self._add(self._final_transaction().kept_defaults())
        if spec != old:
            is_pending = has_pending_arguments(spec)
            self._add(clear_usage_flags(rows, self._schema, has_pending_arguments=is_pending))
        self._add(set_usage_flags(rows, self._draft.usage_flags))
        self._add(planning.start_sweeps(rows, deletions, self._hooks.context.time_ms))
        self._build_indexes(outdated)
        return self._effects

    def _add(self, changes: list[Change]) -> None:
        self._rows.apply(changes)
        self._effects.changes += changes

    def _final_transaction(self) -> Transaction:
        access = Access(self._rows, self._final.codec, self._budget.check, is_query=False)
        return Transaction(self._final, access)

    def _prepare_tasks(self) -> None:
        """Suspend the tasks of a restored state, wake those that need this schema, and add the periodic ones.

        A command could add the periodic tasks too, but then every cluster would have a command in its log.
        Two clusters that have formed separately can merge only if one of them has none.
        """
        rows, periods = self._rows, self._definition.periods(self._spec)
        store, now_ms = TaskStore(rows), self._hooks.context.time_ms
        may_get_tasks = self._draft.follows_commands and bool(periods or self._definition.tasks)
        if ORIGIN in rows.heads and (has_had_tasks(rows) or may_get_tasks):
            lifecycle.hold(store, now_ms)
        if self._spec != self._old.spec:
            lifecycle.wake_after_upgrade(store, self._definition.tasks, now_ms)
        lifecycle.set_periods(store, lifecycle.changed_periods(store, periods), now_ms)
        self._add(store.undo())

    # -- hooks --------------------------------------------------------------------------------------

    def _run_hooks(self, transition: Transition) -> None:
        reached, target = self._reached, self._spec.version
        if (origin := self._rows.value(ORIGIN)) is not None:
            workspace = self._migrating(reached, 1) if reached < target else self._old.workspace
            context = self._hooks.context._replace(version=reached)
            self._run_hook(
                lambda _: self._hooks.machine.on_new_cluster(context, origin), reached, workspace
            )
            self._add([(DROP, ORIGIN)])
        for version in range(reached + 1, target + 1):
            workspace = self._migrating(version - 1, self._definition.drops(version))
            self._run_hook(partial(self._migrate, version), version, workspace)
            self._add([(DEFINE, MIGRATED, VALUE, version)])
            if version < target:
                transition.retire(workspace, version)

    def _migrating(self, retired_by: int, drops: int) -> Workspace:
        definition, spec, schema = self._definition, self._spec, self._old.schema
        # A group's first migration may run under the spec of another member's code.
        is_own = contents_of(spec).schema is None or definition.has_state_of(spec)
        is_foreign = spec.version == self._old.spec.version and not is_own
        if not is_foreign:
            marked = definition.marked_schema(spec.version, retired_by)
            schema = schema.with_stored(spec.version, marked)
        return Workspace(
            definition.state, schema, self._defaults, drops, checks_writes=True, is_migrating=True
        )

    def _run_hook(
        self, hook: Callable[[Transaction], None], version: int, workspace: Workspace
    ) -> None:
        target, machine = self._spec.version, self._hooks.machine
        with self._hooks.in_transaction(version, workspace) as transaction:
            transaction.keep_indexes(IndexScope(workspace.indexes, version, self._indexes))
            self._budget.check()
            hook(transaction)
            # Finish the backfills now if another migration follows. Do so in a group's first migration too,
            # where there are few rows.
            if version < target or self._reached < target == self._old.spec.version:
                complete_backfills(self._definition, machine, transaction, self._old.commands.read)
            changes = transaction.changes()
        self._budget.check()
        self._add(changes)
        self._draft.event_revision += len(transaction.events)
        self._effects.events += transaction.events

    def _migrate(self, version: int, transaction: Transaction) -> None:
        self._hooks.machine.migrate(version)
        # `migrate` may have moved objects from a retired attribute to another one. Empty the retired
        # attribute, or the rule that no mutable object is in two rows would fail the migration.
        for name, attribute in self._definition.state.attributes.items():
            is_retired = version <= retired_of(attribute.of) <= self._definition.drops(version)
            if is_retired and attribute.index is None:
                transaction.set(name, attribute.initial())

    # -- rows and indexes ---------------------------------------------------------------------------

    def _fit_rows(self, transition: Transition) -> list[Sweep]:
        """Make the stored state fit the new schema, and return the background jobs that must follow.

        Each job deletes the values of `Retired` fields from one large attribute.
        """
        definition, old, spec, rows = self._definition, self._old, self._spec, self._rows
        check = self._draft.row_check or row_check_before(definition, old, rows, spec)
        drops = definition.drops(spec.version)
        names = transition.finish(self._schema, drops, check)
        return [planning.deletion_sweep(rows, name) for name in names]

    def _require_declared_types(self, found: Rows) -> None:
        """Raise `CodecError` if the rows have more wrong values than the migration has `found`."""
        spec, state = self._spec, self._definition.state
        if spec.version < self._hooks.machine.version and contents_of(spec).schema is None:
            return  # This code does not tell which types an earlier version had.
        codec, check = self._old.workspace.codec, self._budget.check
        accesses = Access(found, codec, check, False), self._final_transaction().access
        schemas, attributes = (
            (self._old.schema, self._schema),
            state.attributes_with(self._defaults),
        )
        require_no_more_wrong_values(schemas, accesses, attributes, self._effects.changes)

    def _keep_only(self, indexes: Mapping[str, DeclaredIndex]) -> None:
        self._add(drop_obsolete(indexes, self._rows))
        self._add(planning.end_index_sweeps(self._rows, indexes))

    def _build_indexes(self, outdated: set[str]) -> None:
        """Build the indexes of small attributes now, and start background jobs for those of large ones.

        `outdated` names the indexes that were built under another definition. If a stored value makes their
        rebuild fail, leave them to background jobs too. Such a job names the offending row in the status, and
        waits for a command to repair it.
        """
        try:
            self._start_builds(())
        except DuplicateKey, TypeError:
            if not outdated:
                raise
            self._start_builds(outdated)

    def _start_builds(self, in_slices: Container[str]) -> None:
        sweeps = planning.index_sweeps(self._rows, self._indexes, in_slices)
        self._add(planning.start_sweeps(self._rows, sweeps.values(), self._hooks.context.time_ms))
        small = self._indexes.keys() - sweeps.keys()
        with closing(self._final_transaction()) as builder:
            builder.keep_indexes(IndexScope(self._final.indexes, self._spec.version, small, small))
            built = builder.changes()
        self._add(built)


def row_check_before(
    definition: Definition, old: InForce, rows: Rows, spec: MachineSpec
) -> RowCheck | None:
    """Return a background check of large attributes against the schema in `spec`, or None if none is needed.

    The check must pass before the group switches to that schema.
    """
    if not needs_row_check(definition, rows, old.spec, spec):
        return None
    return RowCheck(definition, _defaults_before(definition, old, rows, spec), old.spec, spec)


def _defaults_before(
    definition: Definition, old: InForce, rows: Rows, spec: MachineSpec
) -> Defaults:
    """Return the defaults with which the state is read and written while it is migrated to `spec`.

    A value that equals its default is not stored, and is later read with the default that `spec` records. So
    the attributes that `spec` adds use its defaults already.
    """
    if spec == old.spec:
        return old.defaults
    kept = drop_unused(old.defaults, old.schema, rows)
    new = read_defaults(definition.state, definition.row_schema(spec)).attributes
    added = {name: each for name, each in new.items() if name not in old.schema.stored.attributes}
    return kept._replace(attributes={**added, **kept.attributes})


def has_pending_arguments(spec: MachineSpec) -> bool:
    """Return True if `spec` records the default of a new argument that its schema does not have yet."""
    return not call_defaults_of(spec).keys() <= recorded_calls(spec).parts.keys()
