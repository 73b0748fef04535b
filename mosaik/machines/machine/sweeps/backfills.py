"""Start a backfill from a command or a hook."""

from collections.abc import Callable
from typing import Any, Final

from mosaik.errors import AdditionNotInForce, CodecError, ConfigError, DuplicateKey, Rejected
from mosaik.machines.machine.declarations.backfills import BackfillMethod
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.evaluation.inner_call import InnerCall
from mosaik.machines.machine.evaluation.transaction import Transaction
from mosaik.machines.machine.sweeps.store import Sweep, SweepKind
from mosaik.primitives.call_names import name_in
from mosaik.state_machine.values.keys import table_sort_key_of
from mosaik.state_machine.values.table import Bounds, Table, locate

#: The limit for the call of a backfill and the command that follows it. Each slice logs them again.
_MAX_CALL_BYTES: Final = 64 << 10


def new_backfill(
    definition: Definition, transaction: Transaction, call: bytes, then: bytes, bounds: Bounds
) -> Sweep:
    """Return the `Sweep` for a backfill's encoded call and its ``then`` command, which may be empty."""
    name = name_in(call)
    if len(call) + len(then) > _MAX_CALL_BYTES:
        raise ConfigError(
            f"the arguments of the backfill {name} take more than {_MAX_CALL_BYTES >> 10} KiB. "
            "Store them in an attribute, and read them there"
        )
    source = definition.backfill_sources[name]
    rows = transaction.get(source)
    # Test the real type: a view may report the class `Table` while its rows are still those of a dict.
    if issubclass(type(rows), Table):
        start, end, total = locate(rows, bounds)
        return Sweep(SweepKind.BACKFILL, name, source, total, start=start, end=end, then=then)
    if bounds == Bounds():
        return Sweep(SweepKind.BACKFILL, name, source, len(rows), then=then)
    where = definition.state.attributes[source].where
    if isinstance(rows, Table):
        raise AdditionNotInForce.of(f"it starts a backfill over a range of the new Table {where}")
    raise ConfigError(
        f"the backfill {name} cannot cover a range, because {where} is not sorted by key. Declare "
        "it as a Table, or leave out start=, stop=, prefix= and after="
    )


def visitor_of(
    definition: Definition, machine: Any, sweep: Sweep, call: Any
) -> Callable[[Any, Any], None]:
    """Return the function that a backfill runs per row. Raise if this code has redefined the backfill."""
    method = definition.commands[call.__class__].method
    if definition.backfill_sources.get(sweep.name) != sweep.source:
        raise CodecError(
            f"{sweep.name} was started as a backfill over {sweep.source}, which it no longer is. "
            "Restore that, or use `mosaik timer cancel`"
        )
    assert isinstance(method, BackfillMethod)
    return method.visitor(machine, call)


def complete_backfills(
    definition: Definition, machine: Any, transaction: Transaction, read: Callable[[bytes], Any]
) -> None:
    """Run a migration's backfills to their end at once, because the next migration relies on them."""
    timers = transaction.timers
    while timers is not None and (started := timers.first_staged_sweep()):
        timer, sweep = started
        visit = visitor_of(definition, machine, sweep, read(timer.command))
        for key in _keys_to_visit(transaction.get(sweep.source), sweep):
            if key in (rows := transaction.get(sweep.source)):
                visit(key, rows[key])
            if timers.sweep(timer.key) is not sweep:
                break
        else:
            timers.stage(timer.key, None)
            if sweep.then:
                _run_sequel(definition, machine, transaction, read(sweep.then))


def _keys_to_visit(rows: Any, sweep: Sweep) -> list[Any]:
    if not isinstance(sweep.end, bytes):
        return list(rows)
    return [key for key in rows if sweep.start <= table_sort_key_of(key) <= sweep.end]


def _run_sequel(definition: Definition, machine: Any, transaction: Transaction, call: Any) -> None:
    """Run a backfill's ``then`` command, and ignore a rejection, as a timer would."""
    handler = definition.commands[call.__class__]
    try:
        with InnerCall(transaction, handler.method.name, ()):
            handler.run(machine, call)
    except Rejected as rejection:
        if isinstance(rejection, DuplicateKey):
            raise
