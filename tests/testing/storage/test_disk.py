"""The disk model: which states a power failure can and cannot leave."""

import random
from pathlib import Path

import pytest

from mosaik.cli import main
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.harness.crash_states import (
    PAGE,
    crash_states,
    extreme_states,
    lost_page_states,
    prefix_states,
    sample_states,
)
from mosaik.testing.storage.harness.disk import (
    SECTOR,
    CrashPoint,
    DiskModel,
    FileTree,
    Inode,
    SyncState,
)
from mosaik.testing.storage.harness.replay import SyscallReplay
from mosaik.testing.storage.harness.strace import Descriptor, Syscall
from mosaik.testing.storage.rulebook import power
from mosaik.testing.storage.workload import Observation


class Clock:
    """A counter for the positions of calls in a trace."""

    def __init__(self) -> None:
        self.now = 0

    def tick(self) -> int:
        self.now += 1
        return self.now


class Machine:
    """A disk model with helpers that act like a process."""

    def __init__(self) -> None:
        self.disk = DiskModel()
        self.clock = Clock()

    @property
    def root(self) -> Inode:
        return self.disk.nodes[0]

    def create(self, path: str, *, directory: bool = False) -> Inode:
        return self.disk.create(path, f"make {path}", self.clock.tick(), directory=directory)

    def write(self, node: Inode, at: int, data: bytes) -> int:
        return self.disk.write(node, at, data, f"write {at}", self.clock.tick()).number

    def sync(self, *nodes: Inode, state: SyncState = SyncState.DURABLE) -> None:
        self.disk.sync(nodes, self.clock.tick(), state)

    def file(self, path: str, content: bytes) -> Inode:
        """Create a file whose name and contents are durable."""
        node = self.create(path)
        self.write(node, 0, content)
        self.sync(node, self.root)
        return node


@pytest.fixture
def machine() -> Machine:
    return Machine()


def trees(point: CrashPoint, *, holes: bool = False) -> list[FileTree]:
    return [crash.tree for crash in crash_states([point], random.Random(1), holes=holes)]


def test_sync_of_new_file_persists_its_own_name_only(machine: Machine) -> None:
    machine.create("d", directory=True)
    machine.create("other")
    node = machine.create("a")
    machine.sync(node, state=SyncState.DOUBTFUL)
    assert {} in trees(machine.disk.add_crash_point(""))
    machine.sync(node)
    point = machine.disk.add_crash_point("")
    assert {"a": b""} in trees(point)
    assert all("a" in tree for tree in trees(point))


def test_each_page_is_lost_alone_and_an_appended_one_only_with_holes(machine: Machine) -> None:
    old, new = b"o" * PAGE, b"n" * PAGE
    node = machine.file("a", 2 * old)
    machine.write(node, 0, new[:100])
    machine.write(node, 100, new[100:] + new)
    machine.write(node, 2 * PAGE, new)
    points = [machine.disk.add_crash_point("")]
    overwritten = [old + new + new, new + old + new]
    assert [crash.tree["a"] for crash in lost_page_states(points)] == overwritten
    with_holes = [crash.tree["a"] for crash in lost_page_states(points, holes=True)]
    assert with_holes == [*overwritten, new + new + bytes(PAGE)]


def test_new_name_may_be_lost_until_directory_is_synced(machine: Machine) -> None:
    node = machine.create("new")
    machine.write(node, 0, b"x")
    machine.disk.name([("new", None), ("a", node.number)], "rename", machine.clock.tick())
    machine.sync(node)
    unsynced = machine.disk.add_crash_point("")
    assert {"new": b"x"} in trees(unsynced)
    assert {"a": b"x"} in trees(unsynced)
    assert not unsynced.is_durable_path("a")
    machine.sync(machine.root)
    synced = machine.disk.add_crash_point("")
    assert trees(synced) == [{"a": b"x"}]
    assert synced.is_durable_path("a")


def test_synced_file_may_be_lost_with_its_unsynced_parent(machine: Machine) -> None:
    directory = machine.create("d", directory=True)
    node = machine.create("d/a")
    machine.write(node, 0, b"x")
    machine.sync(node, directory)
    assert trees(machine.disk.add_crash_point("")) == [{}, {"d": None, "d/a": b"x"}]


def test_any_subset_of_few_unsynced_writes_may_persist(machine: Machine) -> None:
    node = machine.file("a", b"....")
    for at in range(3):
        machine.write(node, at, b"x")
    found = {tree["a"] for tree in trees(machine.disk.add_crash_point(""))}
    every = {bytes(b"x"[0] if n >> at & 1 else b"."[0] for at in range(3)) + b"." for n in range(8)}
    assert found == every


def test_sync_covers_only_writes_that_returned_before_it(machine: Machine) -> None:
    node = machine.file("a", b"..")
    machine.write(node, 0, b"x")
    began = machine.clock.tick()
    machine.write(node, 1, b"y")
    machine.disk.sync([node], began, SyncState.DURABLE)
    assert {tree["a"] for tree in trees(machine.disk.add_crash_point(""))} == {b"x.", b"xy"}


def test_directory_changes_persist_in_order(machine: Machine) -> None:
    machine.create("a")
    machine.create("b")
    assert trees(machine.disk.add_crash_point("")) == [{}, {"a": b""}, {"a": b"", "b": b""}]


def test_unsynced_rename_may_be_lost(machine: Machine) -> None:
    machine.file("old", b"1")
    fresh = machine.create("new")
    machine.write(fresh, 0, b"2")
    machine.sync(fresh, machine.root)
    machine.disk.name([("new", None), ("old", fresh.number)], "rename", machine.clock.tick())
    point = machine.disk.add_crash_point("")
    assert trees(point) == [{"old": b"1", "new": b"2"}, {"old": b"2"}]
    assert not point.is_durable_path("old")


def test_rename_across_directories_is_atomic(machine: Machine) -> None:
    directory = machine.create("d", directory=True)
    node = machine.file("a", b"x")
    machine.sync(directory)
    machine.disk.name([("a", None), ("d/a", node.number)], "rename", machine.clock.tick())
    assert trees(machine.disk.add_crash_point("")) == [
        {"d": None, "a": b"x"},
        {"d": None, "d/a": b"x"},
    ]
    machine.sync(directory)
    assert trees(machine.disk.add_crash_point("")) == [{"d": None, "d/a": b"x"}]


def test_durable_rename_persists_earlier_names_of_the_directory_that_it_left(
    machine: Machine,
) -> None:
    node = machine.file("a", b"x")
    directory = machine.create("d", directory=True)
    machine.disk.name([("a", None), ("d/a", node.number)], "rename", machine.clock.tick())
    machine.sync(directory)
    assert trees(machine.disk.add_crash_point("")) == [{"d": None, "d/a": b"x"}]


def test_replay_follows_hard_link() -> None:
    """A store may link a file to keep it after the original name is removed."""

    def call(name: str, *paths: str) -> Syscall:
        text = ", ".join(
            '"' + "".join(f"\\x{byte:02x}" for byte in path.encode()) + '"' for path in paths
        )
        opened = Descriptor(3, paths[0], deleted=False) if name == "open" else None
        return Syscall(1, name, text, 0, opened, began=0, ended=0)

    created, linked, removed = (
        call("open", "/s/a"),
        call("link", "/s/a", "/s/b"),
        call("unlink", "/s/a"),
    )
    replay = SyscallReplay(Path("/s")).add_process([created, linked, removed])
    assert trees(replay.disk.add_crash_point("")) == [
        {},
        {"a": b""},
        {"a": b"", "b": b""},
        {"b": b""},
    ]


def test_appends_persist_in_order_unless_holes_are_allowed(machine: Machine) -> None:
    node = machine.file("a", b"1")
    machine.write(node, 1, b"2")
    machine.write(node, 2, b"3")
    point = machine.disk.add_crash_point("")
    assert {tree["a"] for tree in trees(point)} == {b"1", b"12", b"123"}
    written = {b"1", b"12", b"123", b"1\0003"}
    lengthened = {b"1\0", b"1\0\0", b"12\0"}
    assert {tree["a"] for tree in trees(point, holes=True)} == written | lengthened


def test_torn_append_keeps_full_length_with_holes(machine: Machine) -> None:
    node = machine.file("a", b"")
    number = machine.write(node, 0, b"x" * 2 * SECTOR)
    point = machine.disk.add_crash_point("")
    torn = {number: {0}}
    assert point.tree({number}, torn)["a"] == b"x" * SECTOR
    assert point.tree({number}, torn, holes=True)["a"] == b"x" * SECTOR + bytes(SECTOR)


def test_write_after_truncation_never_persists_without_it(machine: Machine) -> None:
    node = machine.file("a", b"123")
    machine.disk.resize(node, 0, "cut", machine.clock.tick())
    machine.write(node, 0, b"4")
    assert {tree["a"] for tree in trees(machine.disk.add_crash_point(""))} == {b"123", b"", b"4"}


def test_later_sync_does_not_persist_data_of_failed_sync(machine: Machine) -> None:
    node = machine.file("a", b"..")
    machine.write(node, 0, b"x")
    machine.sync(node, state=SyncState.DOUBTFUL)
    machine.sync(node)
    assert {tree["a"] for tree in trees(machine.disk.add_crash_point(""))} == {b"..", b"x."}
    machine.write(node, 0, b"x")
    machine.sync(node)
    assert {tree["a"] for tree in trees(machine.disk.add_crash_point(""))} == {b"x."}


def test_later_directory_sync_persists_names_of_failed_sync(machine: Machine) -> None:
    machine.file("old", b"1")
    machine.disk.name([("old", None)], "unlink", machine.clock.tick())
    machine.sync(machine.root, state=SyncState.DOUBTFUL)
    assert trees(machine.disk.add_crash_point("")) == [{"old": b"1"}, {}]
    machine.sync(machine.root)
    assert trees(machine.disk.add_crash_point("")) == [{}]


def test_write_is_torn_at_file_sector_boundaries(machine: Machine) -> None:
    node = machine.file("a", bytes(3 * SECTOR))
    number = machine.write(node, 500, b"x" * 600)
    point = machine.disk.add_crash_point("")
    (change,) = point.unsynced
    assert change.sectors == [(0, 12), (12, 524), (524, 600)]
    found = point.tree({number}, {number: {1}})["a"]
    assert found == bytes(SECTOR) + b"x" * SECTOR + bytes(SECTOR)


def test_changes_to_never_synced_files_are_listed_separately(machine: Machine) -> None:
    node, notes = machine.file("a", b"1"), machine.create("notes")
    machine.sync(machine.root)
    machine.write(notes, 0, b"?")
    machine.write(node, 1, b"2")
    point = machine.disk.add_crash_point("")
    assert [change.nodes for change in point.unsynced] == [(node.number,)]
    assert [change.nodes for change in point.never_synced] == [(notes.number,)]


def test_extreme_states_keep_no_change_and_all_changes(machine: Machine) -> None:
    node = machine.file("a", b"")
    for at in range(20):
        machine.write(node, at, b"x")
    point = machine.disk.add_crash_point("")
    assert [crash.tree["a"] for crash in extreme_states([point])] == [b"", b"x" * 20]


def test_prefix_states_list_each_prefix_once(machine: Machine) -> None:
    node = machine.file("a", b"." * 20)
    for at in range(20):
        machine.write(node, at, b"x")
        machine.disk.add_crash_point("")
    found = [crash.tree["a"] for crash in prefix_states(machine.disk.points)]
    assert found == [(b"x" * count).ljust(20, b".") for count in range(21)]


def test_prefix_state_uses_latest_crash_point(machine: Machine) -> None:
    node = machine.file("a", b".")
    machine.write(node, 0, b"x")
    machine.sync(node)
    machine.disk.add_crash_point("a reply")
    machine.disk.acknowledged = 1
    last = machine.disk.add_crash_point("more")
    assert [crash.point for crash in prefix_states(machine.disk.points)] == [last]


def test_sample_states_draws_evenly_from_crash_points(machine: Machine) -> None:
    node = machine.file("a", b"." * 10)
    points: list[CrashPoint] = []
    for at in range(10):
        machine.write(node, at, b"x")
        points.append(machine.disk.add_crash_point(""))
    rng = random.Random(1)
    chosen = sample_states(crash_states(points, rng), 20, rng)
    assert [sum(crash.point is point for crash in chosen) for point in points] == [2] * 10


class LosslessReopener:
    """A stand-in for `Reopener` that reports no loss in any crash state."""

    def __init__(self, *_: object) -> None:
        self.observation = Observation("state", complete_step=0)

    def observe(self, _: FileTree) -> Observation:
        return self.observation

    def go_on(self, *_: object) -> str:
        return ""

    def close(self) -> None:
        """Do nothing."""


def test_thorough_option_checks_every_crash_state(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    node = machine.file("a", b"." * 8)
    machine.disk.acknowledged = 0
    for at in range(8):
        machine.write(node, at, b"x")
        machine.disk.add_crash_point("")
    points = machine.disk.points
    minimum = len(prefix_states(points))
    every = minimum + len(list(crash_states(points, random.Random(0))))

    def recorded(_: RuleContext) -> power.Recording:
        return power.Recording(Path(), (), machine.disk, ())

    monkeypatch.setattr(power, "record", recorded)
    monkeypatch.setattr(power, "Reopener", LosslessReopener)
    for options, count in ((), minimum + 60), (("--thorough",), every):
        assert main(["storage", "check", "memory", "--only", "POWER-03", *options]) == 7
        assert f"; {count} crash states tested" in capsys.readouterr().out
    assert every > minimum + 60
