"""The commands of an import, without a group."""

from typing import Any

import pytest

from mosaik.errors import Compacted, PermissionDenied, Rejected
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Item, Range
from mosaik.machines.key_value import requests as kv
from mosaik.machines.key_value.permissions import require_owner
from mosaik.state_machine.protocol.internals import internals_of
from tests.machines.key_value.calls import apply, query, restored

ITEM = Item("a", b"x", 40, 7, 30, 3)


def unfinished() -> KeyValue:
    machine = KeyValue()
    apply(machine, kv.BeginImport(1, 0))
    apply(machine, kv.ContinueImport(1, (ITEM,), (kv.ImportedLease(7, 60.0, 10.0),)))
    return restored(machine)


def finished() -> KeyValue:
    machine = unfinished()
    apply(machine, kv.FinishImport(1, 50))
    return restored(machine)


def test_unfinished_import_serves_no_client() -> None:
    machine = unfinished()
    for command in (kv.Put("b", b""), kv.Delete("a"), kv.Grant(5), kv.Renew(7), kv.Transaction()):
        with pytest.raises(Rejected, match="unfinished"):
            apply(machine, command)
    for request in (kv.Get("a"), Range("a"), kv.GetLease(7), kv.GetRevision()):
        with pytest.raises(Rejected, match="unfinished"):
            query(machine, request)


def test_second_import_replaces_an_unfinished_one() -> None:
    machine = unfinished()
    apply(machine, kv.BeginImport(2, 0))
    for command in (kv.ContinueImport(1, (ITEM,)), kv.FinishImport(1, 50)):
        with pytest.raises(Rejected, match="another import"):
            apply(machine, command)
    apply(machine, kv.FinishImport(2, 50))
    assert machine.usage.size == 0


def test_finished_import_is_never_replaced() -> None:
    machine = finished()
    with pytest.raises(Rejected, match="not empty"):
        apply(machine, kv.BeginImport(2, 0))
    assert query(machine, kv.Get("a")) == ITEM


def test_finished_import_continues_above_the_source() -> None:
    machine = finished()
    assert apply(machine, kv.Put("b", b"")) == 51
    for since in (0, 1, 49):
        with pytest.raises(Compacted):
            machine._store.history.after(since)


def test_import_with_a_repeated_key_or_a_missing_lease_is_refused() -> None:
    machine = unfinished()
    with pytest.raises(Rejected, match="each key once"):
        apply(machine, kv.ContinueImport(1, (ITEM,)))
    apply(machine, kv.ContinueImport(1, (Item("b", b"", 2, 8, 2, 1),)))
    with pytest.raises(Rejected, match="lease 8"):
        apply(machine, kv.FinishImport(1, 50))


def test_lease_runs_its_remaining_time_from_the_finish() -> None:
    assert not unfinished()._store.leases.timers.delays
    machine = finished()
    timers = machine._store.leases.timers
    assert timers.delays[7] - timers.elapsed(7) == 10
    apply(machine, kv.Checkpoint(1000.0, 1, 1))
    apply(machine, kv.Checkpoint(1004.0, 1, 1))
    assert timers.delays[7] - timers.elapsed(7) == 6


def test_renewed_lease_has_its_whole_ttl() -> None:
    machine = finished()
    assert apply(machine, kv.Renew(7)) == 60
    assert machine._store.leases.timers.elapsed(7) == 0


def test_any_writer_may_renew_an_imported_lease_but_not_revoke_it() -> None:
    leases = finished()._store.leases
    require_owner(leases, kv.Renew(7), "app")
    with pytest.raises(PermissionDenied):
        require_owner(leases, kv.Revoke(7), "app")


def test_subclass_with_its_own_versions_keeps_its_recorded_schema() -> None:
    subclass: Any = type("Own", (KeyValue,), {"version": 2})
    assert internals_of(subclass()).schema(2) == internals_of(KeyValue()).schema(1)
