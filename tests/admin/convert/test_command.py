"""What `mosaik log convert` writes, prints and refuses."""

import json
import tracemalloc
from collections.abc import Callable, Iterator
from itertools import dropwhile, islice
from pathlib import Path
from typing import Any, Never

import pytest
from msgspec.msgpack import encode
from msgspec.structs import replace

import mosaik
from mosaik.admin.convert import choice, description, old_formats, rows, run, times
from mosaik.admin.convert.choice import LogCopy
from mosaik.admin.convert.log import LogConverter
from mosaik.admin.convert.old_formats import Inconvertible, LogPieces, OldBackup
from mosaik.admin.convert.rows import RowConverter
from mosaik.admin.convert.tags import require_tagged
from mosaik.admin.progress import ignore_progress
from mosaik.cli import main
from mosaik.errors import ConfigError, StorageMismatch
from mosaik.machines.machine.declarations.emitter import restore_events
from mosaik.machines.machine.declarations.schedule import timers_in
from mosaik.machines.machine.evaluation.effects import decode_effects
from mosaik.machines.machine.evaluation.runner import SNAPSHOT_MAGIC
from mosaik.machines.machine.rows.store import DEFINE, INDEXED, PUT, SORTED, Change, Rows
from mosaik.primitives.encryption import using_keys
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import split_effects
from mosaik.schema.calls.tree import Tree
from mosaik.schema.contents import SpecContents
from mosaik.schema.model import Call, Class, ClassKind, Schema
from mosaik.schema.wire import ShortSlot, Slot
from mosaik.state_machine.protocol.events import EventHistory
from mosaik.state_machine.values.classes import Header
from mosaik.storage.backup.format import check_backup, is_encrypted, read_runs, read_snapshot_chunks
from tests.admin.convert.machines import (
    LOOKALIKE,
    FirstKiosk,
    Kiosk,
    Position,
    SecondDiary,
    SecondKiosk,
    Shop,
    Sold,
)
from tests.admin.convert.support import OUTPUT, WITH_KEY, convert, encryption_key
from tests.planting import edits, returns

Output = pytest.CaptureFixture[str]


def command(arguments: str) -> int:
    machines = (f"--machine={Shop.__module__}:{name}" for name in ("Shop", "Diary"))
    return main([*f"log convert --output {OUTPUT} {arguments}".split(), *machines])


def no_machine(signature: bytes) -> Never:
    raise AssertionError("a plain StateMachine needs no definition")


def test_output_is_encrypted_and_has_the_newest_log_of_each_group(capsys: Output) -> None:
    assert command(f"sqlite.backup rocksdb.backup lmdb.backup {WITH_KEY} --json") == 0
    report = json.loads(capsys.readouterr().out)
    assert is_encrypted(OUTPUT)
    with using_keys((encryption_key(),)):
        logs = check_backup(OUTPUT).logs
    assert len(logs) == 2
    assert [it["last_index"] for it in report["logs"]] == [it.last_id.index for it in logs]
    assert "sqlite.backup" not in [it["from"] for it in report["logs"]]


def test_report_says_what_does_not_carry_over(capsys: Output) -> None:
    assert command("memory.backup ledger.backup") == 0
    printed = capsys.readouterr().out
    for text in "Events:", "Sessions,", "already dropped", "was running", "new checksums":
        assert text in printed
    assert not is_encrypted(OUTPUT)


def test_groups_that_are_left_out_are_reported_by_the_restore_too(capsys: Output) -> None:
    header, _ = next(OldBackup(Path("collections.backup")).logs())
    assert command(f"collections.backup --group {header.identity.group.hex()[:8]}") == 0
    assert capsys.readouterr().out.count("NOT CONVERTED") == 4
    assert main(f"log restore {OUTPUT} sqlite --data-dir new --new-cluster --yes".split()) == 0
    assert capsys.readouterr().out.count("NOT RESTORED") == 4


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (f"rocksdb.backup {WITH_KEY}", "1 of 3 voters"),
        (f"rocksdb.backup rocksdb.backup {WITH_KEY}", "1 of 3 voters"),
        ("sqlite.backup lmdb.backup", "encrypt"),
        ("running.backup", "running.backup does not count, because its member was running"),
        ("diary.backup other-cluster.backup", "backups of 2 clusters"),
        ("no-snapshot.backup", "no snapshot covers entry"),
        ("history.backup", "without --history"),
        ("upgraded-after-snapshot.backup", "no snapshot covers its last upgrade"),
        ("release-0.11.backup", "a release before 0.12"),
        ("leases-without-snapshot.backup", "its leases would get other ids"),
        ("ledger.backup no-snapshot.backup", "no snapshot covers entry"),
        ("kiosk.backup", "none that was given has its name and settings"),
        ("acknowledged.json", "is not a backup"),
    ],
)
def test_refusal_gives_its_reason_and_writes_nothing(
    arguments: str, error: str, capsys: Output
) -> None:
    before = sorted(Path().iterdir())
    assert command(arguments) == 1
    assert error in " ".join(capsys.readouterr().err.split())
    assert sorted(Path().iterdir()) == before


def test_machine_is_taken_from_the_configuration() -> None:
    Path("mosaik.toml").write_text(f'[group]\nmachine = "{Kiosk.__module__}:Kiosk"\n')
    assert main(f"log convert kiosk.backup --output {OUTPUT}".split()) == 0


class WithAttribute(Kiosk):
    added: int = 0


class WithCommand(Kiosk):
    @mosaik.command
    def added(self) -> None: ...


class WithOtherArgument(Kiosk):
    @mosaik.command
    def sell(self, line: Position, count: str, after: float = 0) -> Sold:  # type: ignore[override]  # pyright: ignore[reportIncompatibleVariableOverride]
        raise NotImplementedError


class WithVersion(Kiosk, version=2):
    def migrate(self, version: int) -> None: ...


@pytest.mark.parametrize(
    "machine", [FirstKiosk, SecondKiosk, WithAttribute, WithCommand, WithOtherArgument, WithVersion]
)
def test_other_code_than_was_recorded_is_refused(machine: Callable[[], Any]) -> None:
    with pytest.raises(StorageMismatch, match="is not the code that the group has recorded"):
        convert("kiosk", machines=[machine()])


def test_ignored_constraint_may_have_any_pattern() -> None:
    text = r'null | str{"max_length":9,"pattern":"a{1,3}, \"b{2} | c"}, at position 1'
    assert description._CONSTRAINTS.sub("", text) == "null | str, at position 1"


def test_upgrade_after_the_snapshot_is_refused_with_the_earlier_code_too() -> None:
    with pytest.raises(StorageMismatch, match="no snapshot covers entry"):
        convert("upgraded-after-snapshot", machines=[SecondDiary()])


def test_renumbered_enum_of_a_result_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    edits(
        old_formats.read_contents, "spec.contents", """spec.contents.replace('"1"', '"3"')"""
    ).plant(monkeypatch)
    with pytest.raises(StorageMismatch, match="the members of Kind differ"):
        convert("kiosk")


def test_truncated_backup_is_refused(capsys: Output) -> None:
    Path("cut.backup").write_bytes(Path("ledger.backup").read_bytes()[:-1])
    assert command("cut.backup") == 1
    assert "truncated" in capsys.readouterr().err


def test_output_is_neither_overwritten_nor_converted_again(capsys: Output) -> None:
    assert command("ledger.backup") == 0
    written = OUTPUT.read_bytes()
    assert command("diary.backup") == 1
    assert "never overwrites" in capsys.readouterr().err
    assert OUTPUT.read_bytes() == written
    assert main(f"log convert {OUTPUT} --output again.backup".split()) == 1
    assert "needs no conversion" in capsys.readouterr().err


def test_restore_of_an_unconverted_backup_names_the_command(capsys: Output) -> None:
    assert main(["log", "restore", "ledger.backup", "sqlite", "--data-dir", "new"]) == 1
    assert "mosaik log convert" in " ".join(capsys.readouterr().err.split())


# -- states that no recording has ------------------------------------------------------------------


def two_copies() -> list[LogCopy]:
    with using_keys((encryption_key(),)):
        _, copies = run._survey([Path("sqlite.backup"), Path("lmdb.backup")], ignore_progress)
    return next(iter(copies.values()))


def with_hard_state(copy: LogCopy, **fields: Any) -> LogCopy:
    hard_state = replace(copy.header.hard_state, **fields)
    return copy._replace(header=replace(copy.header, hard_state=hard_state))


@pytest.mark.parametrize("flaw", [{"quarantine": True}, {"fenced": 7}, {"incarnation": 9}])
def test_backup_of_an_untrusted_or_another_replica_is_no_vote(flaw: dict[str, Any]) -> None:
    one, other = two_copies()
    assert choice.choose_copy([one, other]) == other
    with pytest.raises(ConfigError, match="1 of 3 voters"):
        choice.choose_copy([with_hard_state(one, **flaw), other])


def test_backup_from_before_its_member_acknowledged_more_is_no_vote() -> None:
    one, other = two_copies()
    replica = Replica(one.header.identity.peer, one.header.hard_state.store, 0)
    seen = Cursor(one.header.hard_state.term, one.header.last_id.index + 1)
    with pytest.raises(ConfigError, match=r"sqlite\.backup does not count"):
        choice.choose_copy([one, with_hard_state(other, acked_positions=((replica, seen),))])


def test_backup_from_before_another_members_last_entry_is_no_vote() -> None:
    one, other = two_copies()
    with pytest.raises(ConfigError, match=r"sqlite\.backup does not count.* older than the entry"):
        choice.choose_copy([one._replace(made_ms=other.end.time_ms - 1), other])


def test_log_time_in_the_future_outdates_no_backup() -> None:
    one, other = two_copies()
    ahead = other._replace(end=other.end._replace(time_ms=other.made_ms + 10**9))
    assert choice.choose_copy([one, ahead]) == ahead


def test_log_of_the_oldest_format_is_refused() -> None:
    with pytest.raises(Inconvertible, match=r"mosaik 0\.9"):
        LogConverter(with_hard_state(two_copies()[0], log_format=0).header, no_machine)


def test_retired_keys_of_any_member_stay_retired(monkeypatch: pytest.MonkeyPatch) -> None:
    chosen, other = two_copies()[::-1]
    other = other._replace(header=replace(other.header, key_floor=2))
    group = chosen.header.identity.group
    returns(run._survey, ({group}, {group: [other, chosen]})).plant(monkeypatch)
    (log,) = convert("lmdb").logs
    assert (log.source, log.header.key_floor) == (chosen, 2)


def test_unknown_zone_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(times, "_zone_keys", frozenset)
    with pytest.raises(StorageMismatch, match="does not know the time zone"):
        convert("diary")


def test_oversized_timer_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rows, "MAX_TIMER_COMMAND", 10)
    with pytest.raises(StorageMismatch, match="the timer 'note' has more than"):
        convert("diary")


def times_of(**arguments: ShortSlot) -> times.Times:
    return times.Times(Tree(Schema(calls={"note": Call(wire=arguments)})))


@pytest.mark.parametrize("name", ["note", "unrecorded"])
def test_possible_time_without_a_recorded_type_is_refused(name: str) -> None:
    converter = times_of(text="str")
    described = encode({"@": "note", "text": LOOKALIKE})
    assert converter.in_call(described) == described
    with pytest.raises(Inconvertible, match="has not recorded that type"):
        converter.in_call(encode({"@": name, "added": LOOKALIKE}))


def test_time_in_a_typed_container_beside_any_is_converted() -> None:
    converter = times_of(at=Slot(("any", "array"), items={"item": "datetime"}))
    new = encode({"@": "note", "at": ["2026-03-01T00:30:00+01:00[Europe/Berlin]"]})
    assert converter.in_call(encode({"@": "note", "at": [LOOKALIKE]})) == new
    untyped = encode({"@": "note", "at": {"key": LOOKALIKE}})
    assert converter.in_call(untyped) == untyped


def converted_rows(*changes: Change) -> Rows:
    old, new = Rows(), Rows()
    old.apply(changes)
    new.restore(RowConverter(MachineSpec()).snapshot(old.snapshot()))
    return new


def test_failure_without_a_timer_is_dropped() -> None:
    new = converted_rows(
        (DEFINE, "@timers", INDEXED, None),
        (PUT, "@timers", b"kept", "key", encode({"@": "note"})),
        (DEFINE, "@timer_failures", SORTED, None),
        (PUT, "@timer_failures", b"kept", "KeyError", 2),
        (PUT, "@timer_failures", b"orphan", "KeyError", 3),
    )
    failures = new.collections["@timer_failures"]
    assert (failures.count, failures.get(b"kept")) == (1, ("KeyError", 2))


def test_tasks_in_an_older_format_are_refused() -> None:
    with pytest.raises(Inconvertible, match="its tasks are still"):
        converted_rows((DEFINE, "@tasks", INDEXED, None))


def test_generic_model_that_was_saved_without_its_tag_is_refused() -> None:
    contents = SpecContents(Schema(classes={"Tag": Class(ClassKind.RECORD, label="Box")}))
    require_tagged(encode(Header("Tag[int]")), contents)
    with pytest.raises(Inconvertible, match='__tag__ = "Box"'):
        require_tagged(encode(Header("Box[int]")), contents)


# -- the converted rows ----------------------------------------------------------------------------


def each_state() -> Iterator[Rows]:
    """Yield the rows of the converted `Machine` at its snapshot, and after each later command."""
    (header,) = [it for it in check_backup(OUTPUT).logs if it.snapshot.metadata.machine.contents]  # type: ignore[union-attr]
    chunks = dropwhile(SNAPSHOT_MAGIC.__ne__, read_snapshot_chunks(OUTPUT, header))
    state = Rows()
    state.restore(restore_events(EventHistory(), islice(chunks, 1, None)))
    yield state
    for entries in read_runs(OUTPUT, header):
        for entry in entries:
            if effects := split_effects(entry.payload)[0]:
                state.apply(decode_effects(effects).changes)
                yield state


def check_rows(*names: str) -> None:
    convert(*names)
    with using_keys((encryption_key(),)):
        for state in each_state():
            size = sum(128 + len(it.key.encode()) + len(it.command) for it in timers_in(state))
            assert state.value("@timer_bytes", 0) == size
            assert "@task_format" not in state.heads


@pytest.mark.parametrize("names", ["lmdb rocksdb", "purged"])
def test_size_of_the_timers_is_right_after_every_command(names: str) -> None:
    check_rows(*names.split())


@pytest.mark.parametrize(
    ("target", "right", "wrong"),
    [
        (RowConverter.snapshot, "-= self._saved_bytes", "-= 0"),
        (RowConverter._change, "size - self._saved_bytes", "size"),
        (RowConverter._change, "self._saved_bytes -= ", ""),
    ],
)
def test_wrong_size_of_the_timers_is_detected(
    target: Callable[..., object], right: str, wrong: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    edits(target, right, wrong).plant(monkeypatch)
    with pytest.raises(AssertionError):
        check_rows("lmdb", "rocksdb")


def test_memory_does_not_grow_with_the_log() -> None:
    header, pieces = next(OldBackup(Path("ledger.backup")).logs())

    def longer() -> LogPieces:
        yield from pieces
        for index in range(header.last_id.index + 1, 300):
            yield [seal(EntryKind.COMMAND, index, header.last_id.term, 0, bytes(100_000), 0)]

    tracemalloc.start()
    try:
        assert sum(1 for _ in LogConverter(header, no_machine).convert(longer())) > 250
        assert tracemalloc.get_traced_memory()[1] < 3_000_000
    finally:
        tracemalloc.stop()
