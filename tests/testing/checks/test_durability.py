"""`assert_nothing_lost` passes on complete logs and names what is missing otherwise."""

from typing import Any

import msgspec
import pytest

from mosaik.encoding.codec import Codec
from mosaik.machines import Map
from mosaik.primitives.entry import Entry, EntryKind, seal, unseal
from mosaik.primitives.hard_state import LogId, SnapshotRef
from mosaik.testing import (
    AcknowledgedCommand,
    AcknowledgedCommandLost,
    StoredLog,
    assert_nothing_lost,
)
from tests.testing.books import AddFirst, AddLater

CODEC = Codec[Any](Map(str, int).command_type)
COMMANDS = [Map.Insert(f"key-{number}", number) for number in range(1, 6)]
ACKNOWLEDGED = [AcknowledgedCommand(index, command) for index, command in enumerate(COMMANDS, 1)]


def log_of(*commands: object) -> list[Entry[Any]]:
    log: list[Entry[Any]] = []
    previous = 0
    for index, command in enumerate(commands, 1):
        sealed = seal(EntryKind.COMMAND, index, 1, 0, CODEC.encode(command), previous)
        log.append(unseal(sealed.sealed, decode=CODEC.decode))
        previous = sealed.checksum
    return log


def test_check_passes_when_logs_hold_all_acknowledged_commands() -> None:
    assert_nothing_lost(
        ACKNOWLEDGED, {"one": log_of(*COMMANDS), "two": log_of(*COMMANDS, COMMANDS[0])}
    )


def test_check_allows_unacknowledged_commands_to_be_missing() -> None:
    assert_nothing_lost(
        ACKNOWLEDGED[:3], {"one": log_of(*COMMANDS[:3]), "two": log_of(*COMMANDS[:4])}
    )


class Move(msgspec.Struct, eq=False):
    to: float


def test_check_finds_command_that_does_not_equal_itself() -> None:
    codec = Codec[Any](Move)
    sealed = seal(EntryKind.COMMAND, 1, 1, 0, codec.encode(Move(float("nan"))), 0).sealed
    log = {"one": [unseal(sealed, decode=codec.decode)]}
    assert_nothing_lost([AcknowledgedCommand(1, Move(float("nan")))], log)
    with pytest.raises(AcknowledgedCommandLost):
        assert_nothing_lost([AcknowledgedCommand(1, Move(1.0))], log)


class Loose(msgspec.Struct):
    anything: Any
    numbers: set[int]


def test_check_finds_command_that_decodes_to_other_type_or_order() -> None:
    """A tuple in an `Any` field decodes as a list, and set order depends on insertion order."""
    codec: Codec[Any] = Codec(Loose)
    command = Loose(("a", 1), {7, 15})
    entry = unseal(
        seal(EntryKind.COMMAND, 1, 1, 0, codec.encode(command), 0).sealed, decode=codec.decode
    )
    assert list(entry.command.numbers) != list(command.numbers)
    assert_nothing_lost([AcknowledgedCommand(1, command)], {"one": [entry]})


def test_missing_command_is_reported_with_replica_name() -> None:
    with pytest.raises(AcknowledgedCommandLost) as error:
        assert_nothing_lost(ACKNOWLEDGED, {"one": log_of(*COMMANDS), "two": log_of(*COMMANDS[:4])})
    assert "two lacks 1 of 5 acknowledged commands" in str(error.value)
    assert "5: " in str(error.value)
    assert "found: nothing" in str(error.value)


def test_replaced_command_is_reported_with_stored_one() -> None:
    other = Map.Insert("another", 9)
    mutation = log_of(COMMANDS[0], other, *COMMANDS[2:])
    with pytest.raises(AcknowledgedCommandLost) as error:
        assert_nothing_lost(ACKNOWLEDGED, {"one": mutation})
    assert f"2: {COMMANDS[1]}; found: {other}" in str(error.value)


def test_duplicate_acknowledged_index_is_reported() -> None:
    twice = [*ACKNOWLEDGED, AcknowledgedCommand(2, Map.Insert("another", 9))]
    with pytest.raises(
        AcknowledgedCommandLost, match="two commands were acknowledged with index 2"
    ):
        assert_nothing_lost(twice, {"one": log_of(*COMMANDS)})


def test_logs_that_diverge_at_unacknowledged_entry_are_reported() -> None:
    one = log_of(*COMMANDS, Map.Insert("x", 1), COMMANDS[0])
    two = log_of(*COMMANDS, Map.Insert("y", 2), COMMANDS[0])
    acknowledged = [*ACKNOWLEDGED, AcknowledgedCommand(7, COMMANDS[0])]
    with pytest.raises(AcknowledgedCommandLost, match="one and two diverge at entry 6"):
        assert_nothing_lost(acknowledged, {"one": one, "two": two})


def test_logs_may_diverge_after_last_acknowledged_entry() -> None:
    """A deposed leader may hold uncommitted entries, which are truncated when it rejoins."""
    one = log_of(*COMMANDS, Map.Insert("x", 1))
    two = log_of(*COMMANDS, Map.Insert("y", 2))
    assert_nothing_lost(ACKNOWLEDGED, {"one": one, "two": two})


@pytest.mark.parametrize("nothing", [([], {"one": []}), (ACKNOWLEDGED, {})])
def test_check_rejects_empty_input(nothing: tuple[Any, Any]) -> None:
    with pytest.raises(ValueError, match="nothing to check"):
        assert_nothing_lost(*nothing)


def pruned(log: list[Entry[Any]], up_to: int, snapshot: int | None) -> StoredLog:
    ids = [LogId(), *(LogId(each.term, each.index, each.checksum) for each in log)]
    ref = SnapshotRef(ids[snapshot], "name", 1, b"") if snapshot is not None else None
    return StoredLog(log[up_to:], ids[up_to], ref)


def test_check_passes_when_snapshots_cover_pruned_commands() -> None:
    log = log_of(*COMMANDS)
    logs = {"whole": log, "some": pruned(log, 2, 4), "all": pruned(log, 5, 5)}
    assert_nothing_lost(ACKNOWLEDGED, logs)


@pytest.mark.parametrize(("snapshot", "lacking"), [(None, 3), (2, 1)])
def test_check_fails_when_no_snapshot_covers_pruned_command(
    snapshot: int | None, lacking: int
) -> None:
    with pytest.raises(AcknowledgedCommandLost, match=f"one lacks {lacking} of 5"):
        assert_nothing_lost(ACKNOWLEDGED, {"one": pruned(log_of(*COMMANDS), 3, snapshot)})


def test_check_fails_when_unpruned_command_differs_although_snapshot_covers_it() -> None:
    log = log_of(*COMMANDS[:4], Map.Insert("x", 1))
    with pytest.raises(AcknowledgedCommandLost, match="one lacks 1 of 5"):
        assert_nothing_lost(ACKNOWLEDGED, {"one": pruned(log, 2, 5)})


@pytest.mark.parametrize("other_pruned", [0, 5])
def test_check_fails_when_pruned_prefixes_differ(other_pruned: int) -> None:
    wrong = pruned(log_of(Map.Insert("x", 1), *COMMANDS[1:]), 5, 5)
    right = pruned(log_of(*COMMANDS), other_pruned, 5)
    with pytest.raises(AcknowledgedCommandLost, match="diverge at or before the pruned entry 5"):
        assert_nothing_lost(ACKNOWLEDGED, {"one": right, "two": wrong})


def test_check_fails_when_snapshot_is_of_another_log() -> None:
    log = pruned(log_of(*COMMANDS), 2, 4)
    log.snapshot = pruned(log_of(*COMMANDS[::-1]), 2, 4).snapshot
    with pytest.raises(AcknowledgedCommandLost, match="snapshot of one does not end with entry 4"):
        assert_nothing_lost(ACKNOWLEDGED, {"one": log})


def test_check_finds_command_that_a_newer_release_reads_with_an_added_field() -> None:
    def log_with(command: AddLater) -> dict[str, list[Entry[Any]]]:
        codec = Codec[Any](AddLater)
        sealed = seal(EntryKind.COMMAND, 1, 1, 0, codec.encode(command), 0).sealed
        return {"one": [unseal(sealed, decode=codec.decode)]}

    acknowledged = [AcknowledgedCommand(1, AddFirst(7))]
    assert_nothing_lost(acknowledged, log_with(AddLater(7)))
    for other in (AddLater(8), AddLater(7, bonus=1)):
        with pytest.raises(AcknowledgedCommandLost):
            assert_nothing_lost(acknowledged, log_with(other))
