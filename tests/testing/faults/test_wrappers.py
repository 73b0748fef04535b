"""The `switched+` wrapper around real stores, and groups whose disks fail."""

import asyncio
import errno
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from mosaik.errors import (
    ConfigError,
    Offline,
    OutcomeUnknown,
    StorageError,
    StorageFull,
    StoragePoisoned,
)
from mosaik.groups import Consistency
from mosaik.machines import Counter
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import Change, Engine, GroupLog, Writer, open_storage
from mosaik.storage.framework.access import EngineAccess
from mosaik.storage.framework.pool import Store
from mosaik.testing import NodeDisk
from mosaik.testing.storage import (
    BackendUnderTest,
    Rule,
    RuleOutcome,
    rules,
    run_rule,
)
from mosaik.testing.storage.registry import Guarantee
from tests.storage.support import PEER, entries, identity
from tests.support.fakes import FAST
from tests.support.members import Members


class Opener:
    """Opens stores and closes them at the end of the test."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.stack = ExitStack()

    def __call__(self, url: str) -> Store:
        """Open a store. `{}` in the URL stands for the test's directory."""
        store = open_storage(url.format(self.directory), peer=PEER, data_dir=self.directory)
        self.stack.callback(store.close)
        return store


@pytest.fixture
def opened(tmp_path: Path) -> Iterator[Opener]:
    opener = Opener(tmp_path)
    with opener.stack:
        yield opener


def append(log: GroupLog[Any], count: int = 1) -> None:
    for _ in range(count):
        log.append(entries(1, log.last_id))


def test_failed_sync_poisons_store_and_keeps_batch(opened: Opener) -> None:
    url = "switched+sqlite://{}/a.db"
    store = opened(url)
    log = store.log(identity())
    append(log, 5)
    NodeDisk(opened.directory).fail_sync()
    with pytest.raises(StoragePoisoned):
        append(log)
    assert "the sync failed" in str(store.poisoned)
    for use in (lambda: append(log), lambda: log.get(1), store.logs, store.idle):
        with pytest.raises(StoragePoisoned):
            use()
    reopened = opened(url).log(identity())  # The poisoned handle is still open.
    assert reopened.last().index == 6


async def test_slow_store_blocks_writer_thread_not_event_loop(opened: Opener) -> None:
    NodeDisk(opened.directory).slow_down(0.15)
    writer = Writer(opened("switched+memory://"))
    log = await writer.call(lambda: writer.store.log(identity()))
    written = asyncio.Event()
    started = time.monotonic()
    writer.write(log, WriteBatch(entries=entries(1)), lambda error: written.set())
    turns = 0
    while not written.is_set():
        turns += 1
        await asyncio.sleep(0.001)  # Count the turns of the event loop.
    assert time.monotonic() - started >= 0.15
    assert turns > 10  # A blocked loop would have made one turn.
    await writer.close()


def test_url_options_go_to_the_wrapped_store(opened: Opener) -> None:
    described = opened("switched+lmdb://{}/a?map_size=1MiB").describe()
    assert described.settings["map_size"] == str(1 << 20)
    assert described.url.startswith("switched+lmdb://")


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("switched+lmdb:///x?map_sise=1", "lmdb .*did you mean map_size"),
        ("switched+sqlite:///x.db?sync=os", "every write is synced"),
        ("switched", r"name that one too, as in switched\+sqlite"),
        ("switched+:///x.db", "name that one too"),
        ("sqlite+lmdb:///x", "sqlite storage wraps no other"),
    ],
)
def test_invalid_wrapper_url_is_rejected_before_opening(
    url: str, message: str, tmp_path: Path
) -> None:
    with pytest.raises(ConfigError, match=message):
        open_storage(url, peer=PEER, data_dir=tmp_path)
    assert not list(tmp_path.iterdir())


def test_unknown_scheme_part_is_reported_with_suggestion() -> None:
    with pytest.raises(StorageError, match=r"no storage backend is called 'swiched'"):
        open_storage("swiched+memory://", peer=PEER)
    with pytest.raises(StorageError, match=r"'memori'; .*did you mean memory"):
        open_storage("switched+memori://", peer=PEER)


@pytest.mark.slow
def test_plugin_lookup_recovers_from_descriptor_exhaustion(tmp_path: Path) -> None:
    """A lookup that failed for lack of a file descriptor must not be cached."""
    program = f"""
import os, resource
from mosaik.errors import StorageError
from mosaik.storage import open_storage
free = os.dup(0)
os.close(free)
soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
for room in range(64):
    resource.setrlimit(resource.RLIMIT_NOFILE, (free + room, hard))
    try:
        open_storage("switched+lmdb", peer=bytes(32), data_dir="{tmp_path}").close()
        print(room)
        break
    except StorageError:
        pass
"""
    process = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert 0 < int(process.stdout or 0) < 63, process.stderr


def test_wrapper_is_applied_once_and_affects_every_handle(opened: Opener) -> None:
    url = "switched+sqlite://{}/a.db"
    one, other, direct = opened(url), opened(url), opened("sqlite://{}/a.db")
    assert one.describe().url.count("switched+") == 1
    append(one.log(identity("a")))
    append(other.log(identity("b")))
    NodeDisk(opened.directory).fail_sync()
    with pytest.raises(StoragePoisoned):
        append(direct.log(identity("c")))
    with pytest.raises(StoragePoisoned):
        one.log(identity("a"))


FUNCTIONAL = rules(Guarantee.FUNCTIONAL)
WRAPPED_BACKEND = BackendUnderTest("switched+lmdb://{dir}/a")


@pytest.mark.slow
@pytest.mark.parametrize("rule", FUNCTIONAL, ids=[rule.id for rule in FUNCTIONAL])
def test_wrapped_store_passes_functional_rules(rule: Rule) -> None:
    result = run_rule(rule, WRAPPED_BACKEND)
    assert result.outcome in {RuleOutcome.PASSED, RuleOutcome.NOT_APPLICABLE}, result.detail


# Faults in a running group


def fail_commit(monkeypatch: pytest.MonkeyPatch, faults: dict[str, tuple[str, int]]) -> None:
    """Fail one commit of each store. `faults` has the fault and the commit's number, by file name."""
    transact, counts = EngineAccess.transact, dict.fromkeys(faults, 0)

    def failing(access: EngineAccess, engine: Engine, changes: list[Change]) -> None:
        name = access.url.rpartition("/")[2]
        fault, number = faults[name]
        counts[name] += 1

        def commit(changes: list[Change]) -> None:
            if fault == "full":
                raise StorageFull("the disk is full")
            if fault == "sync":
                engine.commit(changes)
            raise OSError(errno.EIO, f"the {fault} failed")

        transact(access, Mock(commit=commit) if counts[name] == number else engine, changes)

    monkeypatch.setattr(EngineAccess, "transact", failing)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["sync", "write", "full"])
async def test_replica_reopens_failed_store_and_continues(
    members: Members,
    fault: str,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fail_commit(monkeypatch, {"raft.db": (fault, 9)})
    url = f"sqlite://{tmp_path}/raft.db"
    member = await members.start(network={}, storage=url, consensus=FAST)
    group = member.group
    applied = unknown = 0
    for _ in range(30):
        try:
            await group.execute(Counter.Increment(1))
            applied += 1
        except Offline:  # The command was rejected.
            await group.when().online()
        except OutcomeUnknown:
            unknown += 1
            await group.when().online()
    assert applied >= 28
    assert applied <= await group.query(Counter.Value()) <= applied + unknown
    await member.stop()
    failed = [each for each in caplog.messages if "the store failed (1 of 3)" in each]
    assert len(failed) == (fault != "full")
    store = open_storage(url, peer=member.peer)
    (identity_,) = store.logs()
    assert store.log(identity_).last().index >= applied
    store.close()


@pytest.mark.slow
async def test_three_replicas_agree_after_each_disk_fails(
    members: Members,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fail_commit(monkeypatch, {"0": ("sync", 11), "1": ("write", 15), "2": ("full", 13)})
    for number in range(3):
        await members.add(directory=None, storage=f"lmdb://{tmp_path}/{number}", consensus=FAST)
    await members.form(3)
    groups = members.groups

    async def settle() -> None:
        await asyncio.gather(*(group.when().online() for group in groups))
        await groups[0].when().leader_elected()

    applied = unknown = 0
    for number in range(60):
        try:
            await groups[number % 3].execute(Counter.Increment(1))
            applied += 1
        except Offline:
            await settle()
        except OutcomeUnknown:
            unknown += 1
            await settle()
    await settle()
    values = {await group.query(Counter.Value(), Consistency.STRONG) for group in groups}
    assert len(values) == 1
    assert applied <= values.pop() <= applied + unknown
    assert sum("the store failed (1 of 3)" in each for each in caplog.messages) == 2
