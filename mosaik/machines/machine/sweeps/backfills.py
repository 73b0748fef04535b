"""Start and run the sweeps that call a `backfill` method for each row of an attribute."""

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

#: Each slice logs the call and the command that follows it again.
#: Limit: The arguments of a backfill, with those of its `then`
#: Value: {_MAX_CALL_BYTES:size}
#: Beyond it: `CommandFailed`
#: Remedy: Store the arguments in an attribute.
_MAX_CALL_BYTES: Final = 64 << 10


def new_backfill(
    definition: Definition, transaction: Transaction, call: bytes, then: bytes, bounds: Bounds
) -> Sweep:
    """Return the initial progress (`Sweep`) of a backfill that visits the keys within `bounds`.

    `call` is the encoded call of its method. `then` is the encoded command to run at its end, and may be
    empty.
    """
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
    """Return the function of (key, value) that a running backfill calls for each item.

    Raise `CodecError` if this code declares the backfill over another attribute than it was started with.
    """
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
    """Run the backfills that a migration has started to their end now, instead of in the background.

    The next migration may rely on their changes.
    """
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
    """Run the ``then`` command that follows a backfill, and ignore `Rejected`, as for a timer's command."""
    handler = definition.commands[call.__class__]
    try:
        with InnerCall(transaction, handler.method.name, ()):
            handler.run(machine, call)
    except Rejected as rejection:
        if isinstance(rejection, DuplicateKey):
            raise
