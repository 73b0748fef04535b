"""What the real releases have stored opens whole, wherever its migration is interrupted."""

import asyncio
import random
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from mosaik import ConsensusConfig, GroupKey, Network
from mosaik.cli import main
from mosaik.coordination import KV
from mosaik.errors import CorruptEntry, StorageFull
from mosaik.machines import KeyValue
from mosaik.storage.backends.free_space import FreeSpace
from mosaik.testing.storage.harness import strace
from mosaik.testing.storage.harness.crash_states import (
    crash_states,
    harshest_states,
    sample_states,
    write_tree,
)
from mosaik.testing.storage.harness.reopen import read_tree
from mosaik.testing.storage.harness.replay import SyscallReplay
from tests.docs.pages import procedure
from tests.golden import unpack
from tests.golden.previous_release import old_group
from tests.golden.previous_release.filled import CLASSES, check, check_large, opened
from tests.golden.previous_release.releases import COMMITS
from tests.planting import returns
from tests.platforms import needs_posix
from tests.storage.durability.strace import needs_strace
from tests.storage.golden.contents import data_in
from tests.storage.stores import place_of, require
from tests.support.volumes import disk

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), needs_posix("env")]

_IMPORTS = """
import os, socket, sys
from pathlib import Path
from tests.golden.previous_release.filled import *
kind, scheme, *paths = sys.argv[1:]

def each_store(work):
    for path in paths:
        with opened(kind, scheme, Path(path)) as store:
            work(store)

def acknowledge():  # As a worker of the conformance kit does.
    ends = socket.socketpair(type=socket.SOCK_SEQPACKET)
    ends[0].send(b"ack 1", socket.MSG_EOR)
"""
_FILL = "each_store(fill)\n"
#: It leaves the last writes in the write-ahead log.
_FILL_AND_DIE = "each_store(lambda store: (fill(store), os._exit(0)))\n"
_CHECK = "each_store(check)\n"
_SMALL_CHUNKS = """
from mosaik.storage.old_formats import migration
migration._CHUNK_BYTES = 40_000
"""
#: It migrates one copy of a store after another, and calls `fail` at the first step of the first, and so on.
#: A step is a commit, or a call with which Python opens or changes a file of the store. It prints the copies.
_FAIL_AT_EACH_STEP = """
import errno, importlib, itertools, shutil, signal
from mosaik.errors import StorageError
from mosaik.storage.adapter.database import Database
importlib.import_module({"sqlite": "sqlite3", "lmdb": "lmdb.verify", "rocksdb": "rocksdict"}[scheme])
EVENTS = {"commit", "sqlite3.connect", "os.mkdir", "os.rmdir", "os.link", "os.rename", "os.remove", "open"}

def count(event, arguments):
    if event in EVENTS and str(copy) in str(arguments[0]) and next(steps) == number:
        fail()

commit = Database.commit
Database.commit = lambda self, *rest: (sys.audit("commit", self.path), commit(self, *rest))[1]
for number in itertools.count():
    copy, steps = Path(f"failed-{number}").absolute(), itertools.count()
    shutil.copytree(Path(paths[0]).parent, copy)
    if not (child := os.fork()):
        sys.addaudithook(count)
        try:
            with opened(kind, scheme, copy / "log"):
                os._exit(0 if next(steps) <= number else 9)
        except StorageError:
            os._exit(9 if next(steps) > number else 1)
    print(copy / "log")
    if abs(status := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])) != 9:
        sys.exit(status)
"""
_FAULTS = {
    "kill": "def fail(): os.kill(os.getpid(), signal.SIGKILL)",
    "full disk": "def fail(): raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))",
}
_OVERWRITE = """
from mosaik.storage.backends.sqlite.database import SqliteDatabase
SqliteDatabase._install = lambda self, draft: self.path.write_bytes(draft.read_bytes())
"""
#: For 0.15: it converts a store for 0.14, and back as a node does when it starts.
_DOWNGRADE = """
from mosaik.admin.downgrade import downgrade_store
from mosaik.storage.adapter import conversion
from mosaik.storage.framework.conversion import convert_store
conversion._CHUNK_BYTES = 20_000
downgrade_store(f"{scheme}://{paths[0]}")
"""
_CONVERT = "each_store(lambda store: convert_store(store.shared))\n"
#: It makes the process end as soon as a conversion is committed, before a checkpoint or a compaction.
_EXIT_AFTER_SWITCH = """
for tables in conversion.OldTables.__subclasses__():
    tables.switch = lambda *arguments, switch=tables.switch: (switch(*arguments), os._exit(0))
"""
#: The number of random crash states, besides the harshest ones.
_SAMPLES = 60
_SQLITE_PAGE = 8192
_MEBIBYTES = 24

every_backend = pytest.mark.parametrize("scheme", CLASSES)
every_kind = pytest.mark.parametrize(
    ("scheme", "kind"),
    [*((each, "class") for each in CLASSES), ("sqlite", "wrapper"), ("sqlite", "encrypted")],
)
Installed = Callable[[str], Path]


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def python(release: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [*wrapper_of(release), sys.executable, *arguments]
    return subprocess.run(command, text=True, capture_output=True, check=False)


def run(release: Path, program: str, kind: str, scheme: str, *paths: Path) -> str:
    require(scheme)
    done = python(release, "-c", _IMPORTS + program, kind, scheme, *map(str, paths))
    assert done.returncode == 0, done.stderr
    return done.stdout


def after_power_failures(
    release: Path, program: str, kind: str, scheme: str, root: Path
) -> list[Path]:
    """Run a program on the store ``log`` in a directory, and return what power failures may leave of it."""
    replay, report = SyscallReplay(root), root.with_name("trace")
    replay.disk.load(read_tree(root), 0)
    command = ["strace", "-f", "--seccomp-bpf", "-y", "-xx", "-s", str(1 << 22), "-o", str(report)]
    command += ["-e", f"trace={','.join(strace._TRACED)}", "-e", "raw=read,readv"]
    command += [sys.executable, "-c", _IMPORTS + program, kind, scheme, f"{root}/log"]
    subprocess.run([*wrapper_of(release), *command], check=True, capture_output=True)
    with report.open() as lines:
        model = replay.add_process([*strace._parse_calls(lines)]).disk
    model.add_crash_point("the end of the run")
    points, rng = [each for each in model.points if each.acknowledged >= 1], random.Random(0)
    states = [*harshest_states(points), *sample_states(crash_states(points, rng), _SAMPLES, rng)]
    paths = [root.with_name(str(number)) / "log" for number in range(len(states))]
    for state, path in zip(states, paths, strict=True):
        path.parent.mkdir()
        write_tree(state.tree, path.parent)
    return paths


def check_all(
    kind: str, scheme: str, paths: list[Path], caplog: pytest.LogCaptureFixture
) -> list[Path]:
    """Assert that stores open whole and leave no draft, and return those that had to be migrated."""
    migrated: list[Path] = []
    for path in paths:
        caplog.clear()
        with opened(kind, scheme, path) as store:
            check(store)
        assert not [*path.parent.rglob("*migrating")]
        if "from the format of mosaik 0.14" in caplog.text:
            migrated.append(path)
    return migrated


def check_old_or_new(
    old: Path, kind: str, scheme: str, paths: list[Path], caplog: pytest.LogCaptureFixture
) -> None:
    """Assert that each store is whole, and that the old release still opens those that are not migrated."""
    for path in paths:
        shutil.copytree(path.parent, f"{path.parent}-copy")
    unmigrated = check_all(kind, scheme, paths, caplog)
    assert 0 < len(unmigrated) < len(paths)
    run(old, _CHECK, kind, scheme, *(Path(f"{each.parent}-copy", "log") for each in unmigrated))
    for path in paths:
        shutil.rmtree(path.parent)
        shutil.rmtree(f"{path.parent}-copy")


@every_backend
@pytest.mark.parametrize("version", COMMITS)
def test_store_of_a_killed_release_opens_whole_and_then_under_the_previous_release(
    installed: Installed, previous: Path, version: str, scheme: str, tmp_path: Path
) -> None:
    for kind in ("class", "encrypted", "wrapper"):
        path = tmp_path / kind / "log"
        run(installed(version), _FILL_AND_DIE, kind, scheme, path)
        with opened(kind, scheme, path) as store:
            check(store)
        assert not [*path.parent.rglob("set-aside*"), *path.parent.rglob("*.damaged*")]
        run(previous, _CHECK, kind, scheme, path)


@pytest.mark.parametrize("version", COMMITS)
def test_group_of_a_release_goes_on_with_a_member_on_each_backend(
    installed: Installed, version: str
) -> None:
    for scheme in CLASSES:
        require(scheme)
    for count, release in enumerate([installed(version), ROOT], 1):
        done = python(release, old_group.__file__, *CLASSES)
        assert done.stdout.split() == [str(count)] * 3, done.stderr


@every_kind
@pytest.mark.parametrize("fault", _FAULTS)
def test_fault_at_any_step_of_a_migration_leaves_the_old_store_or_the_new_one(
    installed: Installed,
    fault: str,
    scheme: str,
    kind: str,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
) -> None:
    run(old := installed("0.14"), _FILL_AND_DIE, kind, scheme, path := tmp_path / "old" / "log")
    printed = run(ROOT, _SMALL_CHUNKS + _FAULTS[fault] + _FAIL_AT_EACH_STEP, kind, scheme, path)
    check_old_or_new(old, kind, scheme, [*map(Path, printed.splitlines())], caplog)


@needs_strace
@every_kind
def test_power_failure_during_a_migration_leaves_the_old_store_or_the_new_one(
    installed: Installed, scheme: str, kind: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    run(old := installed("0.14"), _FILL_AND_DIE, kind, scheme, tmp_path / "old" / "log")
    program = f"{_SMALL_CHUNKS}acknowledge()\n{_CHECK}"
    paths = after_power_failures(ROOT, program, kind, scheme, tmp_path / "old")
    check_old_or_new(old, kind, scheme, paths, caplog)


@needs_strace
def test_planted_migration_that_overwrites_the_old_file_is_caught(
    installed: Installed, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    run(installed("0.14"), _FILL, "class", "sqlite", tmp_path / "old" / "log")
    program = f"{_OVERWRITE}acknowledge()\n{_CHECK}"
    paths = after_power_failures(ROOT, program, "class", "sqlite", tmp_path / "old")
    with pytest.raises(CorruptEntry):
        check_all("class", "sqlite", paths, caplog)


@pytest.mark.root
@every_backend
def test_large_store_is_unchanged_on_a_full_disk_and_migrated_once_there_is_room(
    installed: Installed, scheme: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def assert_refused(free: int, message: str) -> None:
        resize(str(shutil.disk_usage(path.parent).used + free))
        with pytest.raises(StorageFull, match=message), opened("class", scheme, path):
            pass
        assert data_in(path.parent) == before
        assert not [*path.parent.rglob("*migrating")]

    path = place_of(scheme, tmp_path / "disk")
    with disk(path.parent, "200m") as resize:
        program = f"each_store(lambda store: fill_large(store, {_MEBIBYTES}))"
        run(installed("0.14"), program, "class", scheme, path)
        before = data_in(path.parent)
        assert_refused(_MEBIBYTES << 19, "left unchanged.*free at least")
        with monkeypatch.context() as patch:  # As if another program took the room meanwhile.
            returns(FreeSpace.spare, 1 << 40).plant(patch)
            assert_refused(_MEBIBYTES << 19, "left unchanged")
        resize("200m")
        with opened("class", scheme, path) as store:
            check_large(store, _MEBIBYTES)


@needs_strace
@pytest.mark.parametrize(
    ("scheme", "kind"), [*((each, "class") for each in CLASSES), ("sqlite", "wrapper")]
)
def test_store_opens_whole_wherever_0_15_was_cut_off_while_converting_it_either_way(
    installed: Installed, scheme: str, kind: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    run(installed("0.15"), _FILL, kind, scheme, tmp_path / "old" / "log")
    program = f"acknowledge(){_DOWNGRADE}{_CONVERT}"
    paths = after_power_failures(installed("0.15"), program, kind, scheme, tmp_path / "old")
    assert 0 < len(check_all(kind, scheme, paths, caplog)) < len(paths)
    for path in paths:
        shutil.rmtree(path.parent)


@every_backend
def test_store_opens_if_0_15_was_killed_before_it_reclaimed_the_old_space(
    installed: Installed, scheme: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    program = _FILL + _DOWNGRADE + _EXIT_AFTER_SWITCH + _CONVERT
    run(installed("0.15"), program, "class", scheme, tmp_path / "log")
    assert any(tmp_path.rglob("*.converting"))
    assert check_all("class", scheme, [tmp_path / "log"], caplog) == []


def test_store_that_cannot_be_migrated_is_replaced_as_the_guide_says(
    installed: Installed, tmp_path: Path
) -> None:
    def start(release: Path) -> subprocess.CompletedProcess[str]:
        return python(release, old_group.__file__, *["sqlite"] * 3)

    assert start(installed("0.14")).stdout == "1 1 1\n"
    content = bytearray((file := tmp_path / "2" / "sqlite.db").read_bytes())
    for at in range(0, len(content), _SQLITE_PAGE):
        if old_group.FIRST[: _SQLITE_PAGE - 64] in content[at : at + _SQLITE_PAGE]:
            content[at : at + _SQLITE_PAGE] = bytes(_SQLITE_PAGE)
    file.write_bytes(content)
    assert '"Stores in the format of 0.14"' in start(ROOT).stderr
    assert file.read_bytes() == content

    [replace] = procedure("Stores in the format of 0.14")
    for line in replace:
        words = shlex.split(line.replace("DIR", str(file.parent)))
        python(ROOT, "-m", *words, "--yes").check_returncode()
    assert start(ROOT).stdout == "2 2 2\n"


def test_backup_of_0_12_that_0_13_has_converted_is_restored_directly(installed: Installed) -> None:
    async def keys() -> list[str]:
        async with Network("golden", data_dir="new") as network:
            builder = network.groups().with_key(GroupKey.from_file("keys/group.key"))
            builder = builder.with_consensus_config(
                ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.05)
            )
            group = builder.with_state_machine(KeyValue()).with_log_storage("sqlite").join()
            await group.when().online()
            return [item.key async for item in KV(group).items("ann/")]

    unpack("release-0.12")
    group = Path("groups").read_text().split()[0]
    convert = f"mosaik log convert plain.backup --output converted.backup --group {group}"
    python(installed("0.13"), "-m", *convert.split()).check_returncode()
    restore = "log restore converted.backup sqlite --data-dir new --new-cluster --all-groups --yes"
    assert main(restore.split()) == 0
    assert asyncio.run(keys()) == ["ann/in the log", "ann/in the snapshot"]
