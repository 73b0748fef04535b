"""The `faulty+`, `slow+` and `full+` wrappers around real stores."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from mosaik.cli import main
from mosaik.errors import (
    ConfigError,
    InvalidBatch,
    Offline,
    OutcomeUnknown,
    StorageError,
    StorageFull,
    StoragePoisoned,
)
from mosaik.groups import Consistency
from mosaik.machines import Counter
from mosaik.network import Network
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import GroupLog, Writer, list_backends, open_storage
from mosaik.storage.store.pool import Store
from mosaik.testing.storage import (
    BackendUnderTest,
    Rule,
    RuleOutcome,
    make_hard_state,
    rules,
    run_rule,
)
from mosaik.testing.storage.rule import Guarantee
from tests.groups.fakes import KEY, World, fast
from tests.groups.runtime.log.test_durable import join
from tests.groups.test_group import close_all, settle
from tests.storage.support import PEER, entries, identity


class Opener:
    """Opens stores and closes them at the end of the test."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.stack = ExitStack()

    def __call__(self, url: str, **where: Any) -> Store:
        """Open a store. `{}` in the URL stands for the test's directory."""
        store = open_storage(url.format(self.directory), peer=PEER, **where)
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


# faulty+


def test_failed_sync_poisons_store_and_keeps_batch(opened: Opener) -> None:
    url = "faulty+sqlite://{}/a.db?fail_sync_at=6"
    store = opened(url)
    log = store.log(identity())
    append(log, 5)
    with pytest.raises(StoragePoisoned):
        append(log)
    assert "sync of commit 6 failed" in str(store.poisoned)
    for use in (lambda: append(log), lambda: log.get(1), store.logs, store.idle):
        with pytest.raises(StoragePoisoned):
            use()
    reopened = opened(url).log(identity())  # The poisoned handle is still open.
    assert reopened.last().index == 6


def test_failed_write_poisons_store_and_drops_batch(opened: Opener) -> None:
    url = "faulty+lmdb://{}/a?fail_write_at=3"
    log = opened(url).log(identity())
    append(log, 2)
    with pytest.raises(StoragePoisoned):
        append(log)
    assert "write of commit 3 failed" in str(log.store.poisoned)
    reopened = opened(url).log(identity())
    assert reopened.last().index == 2


def test_fault_fires_once_until_healthy_store_is_closed(opened: Opener) -> None:
    url = "faulty+sqlite://{}/a.db?fail_write_at=2&fail_sync_at=4"
    first = opened(url)
    log = first.log(identity())
    append(log)
    with pytest.raises(StoragePoisoned):
        append(log)
    assert "write" in str(log.store.poisoned)
    first.close()
    second = opened(url)
    log = second.log(identity())
    append(log, 3)
    with pytest.raises(StoragePoisoned):
        append(log)
    assert "sync" in str(log.store.poisoned)
    third = opened(url)
    log = third.log(identity())
    append(log, 10)
    third.close()
    log = opened(url).log(identity())
    append(log)
    with pytest.raises(StoragePoisoned):
        append(log)
    assert "write" in str(log.store.poisoned)


def test_full_at_rejects_one_commit_and_allows_retry(opened: Opener) -> None:
    log = opened("faulty+sqlite://{}/a.db?full_at=2").log(identity())
    append(log)
    with pytest.raises(StorageFull, match="no space for commit 2"):
        append(log)
    append(log, 3)
    assert log.last().index == 4


def test_rejected_and_empty_commits_are_not_counted(opened: Opener) -> None:
    log = opened("faulty+memory://?fail_sync_at=2").log(identity())
    append(log)
    for _ in range(3):
        log.write(WriteBatch())
        with pytest.raises(InvalidBatch):
            log.append(entries(1))  # Index 1 is taken.
    with pytest.raises(StoragePoisoned):
        append(log)
    assert "commit 2" in str(log.store.poisoned)


def test_faulty_without_options_injects_nothing(opened: Opener) -> None:
    log = opened("faulty+memory://").log(identity())
    append(log, 20)
    assert log.last().index == 20


# slow+ and full+


async def test_slow_store_blocks_writer_thread_not_event_loop(opened: Opener) -> None:
    writer = Writer(opened("slow+memory://?delay=150ms"))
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


def test_full_store_stays_full_until_closed(opened: Opener) -> None:
    url = "full+lmdb://{}/a?after=1KiB"
    store = opened(url)
    log = store.log(identity())
    with pytest.raises(StorageFull):
        append(log, 100)
    stored = log.get_range(1, 100)
    assert 0 < sum(len(entry.sealed) for entry in stored) <= 1024
    with pytest.raises(StorageFull):
        log.write(WriteBatch(hard_state=make_hard_state(log, term=9)))
    assert store.poisoned is None
    store.close()
    log = opened(url).log(identity())
    assert log.get_range(1, 100) == stored
    append(log)


# All wrappers


def test_url_options_are_split_between_wrappers_and_inner_store(opened: Opener) -> None:
    store = opened("slow+faulty+lmdb://{}/a?map_size=1MiB&fail_sync_at=2&delay=1ms")
    described = store.describe()
    assert described.settings["map_size"] == str(1 << 20)
    assert described.url.startswith("slow+faulty+lmdb://")
    log = store.log(identity())
    append(log)
    with pytest.raises(StoragePoisoned):
        append(log)
    assert "commit 2" in str(log.store.poisoned)
    with pytest.raises(StoragePoisoned):
        log.get(1)


def test_wrapped_bare_scheme_uses_data_directory(opened: Opener, tmp_path: Path) -> None:
    append(opened("faulty+sqlite", data_dir=tmp_path).log(identity()))
    assert tmp_path.joinpath("sqlite.db").exists()


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("faulty+sqlite:///x.db?fail_sink_at=1", r"faulty\+sqlite .*did you mean fail_sync_at"),
        ("faulty+lmdb:///x?map_sise=1", r"faulty\+lmdb .*did you mean map_size"),
        ("faulty+sqlite:///x.db?fail_sync_at=soon", "is invalid"),
        ("faulty+sqlite:///x.db?fail_sync_at=-1", "is invalid"),
        ("faulty+sqlite:///x.db?sync=os", "every write is synced"),
        ("slow+sqlite:///x.db?delay=long", "not a length of time such as"),
        ("slow+sqlite:///x.db", "needs the option 'delay'"),
        ("faulty", r"name that one too, as in faulty\+sqlite"),
        ("faulty+:///x.db", "name that one too"),
        ("faulty++sqlite:///x.db", "no other"),
        ("sqlite+lmdb:///x", "sqlite storage wraps no other"),
        ("faulty+slow:///x.db?delay=1", "slow storage wraps another backend"),
    ],
)
def test_invalid_wrapper_url_is_rejected_before_opening(
    url: str, message: str, tmp_path: Path
) -> None:
    with pytest.raises(ConfigError, match=message):
        open_storage(url, peer=PEER, data_dir=tmp_path)
    assert not list(tmp_path.iterdir())


def test_unknown_scheme_part_is_reported_with_suggestion() -> None:
    with pytest.raises(StorageError, match=r"'fualty'; .*did you mean faulty"):
        open_storage("fualty+memory://", peer=PEER)
    with pytest.raises(StorageError, match=r"'memori'; .*did you mean memory"):
        open_storage("faulty+memori://", peer=PEER)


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
        open_storage("slow+lmdb://{tmp_path}/a?delay=0", peer=bytes(32)).close()
        print(room)
        break
    except StorageError:
        pass
"""
    process = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert 0 < int(process.stdout or 0) < 63, process.stderr


def test_wrapper_is_applied_once_and_affects_every_handle(opened: Opener) -> None:
    url = "faulty+sqlite://{}/a.db?fail_sync_at=3"
    one, other, direct = opened(url), opened(url), opened("sqlite://{}/a.db")
    assert one.describe().url.count("faulty+") == 1
    append(one.log(identity("a")))
    append(other.log(identity("b")))
    with pytest.raises(StoragePoisoned):
        append(direct.log(identity("c")))
    with pytest.raises(StoragePoisoned):
        one.log(identity("a"))
    opened(url)
    with pytest.raises(ConfigError, match=r"fail_sync_at=3.*fail_sync_at=4"):
        opened("faulty+sqlite://{}/a.db?fail_sync_at=4")


def test_backend_list_marks_wrappers(capsys: pytest.CaptureFixture[str]) -> None:
    marked = {each.scheme for each in list_backends() if each.wraps}
    assert marked >= {"faulty", "slow", "full"}
    assert "sqlite" not in marked
    assert main(["storage", "list"]) == 0
    lines = {line.split()[0]: line for line in capsys.readouterr().out.splitlines()}
    assert lines["faulty"].endswith("(those of the wrapped backend)")
    assert "wrapped" not in lines["sqlite"]


FUNCTIONAL = rules(Guarantee.FUNCTIONAL)
WRAPPED_BACKEND = BackendUnderTest("slow+faulty+full+lmdb://{dir}/a?delay=0&after=1GiB")


@pytest.mark.slow
@pytest.mark.parametrize("rule", FUNCTIONAL, ids=[rule.id for rule in FUNCTIONAL])
def test_wrapped_store_passes_functional_rules(rule: Rule) -> None:
    result = run_rule(rule, WRAPPED_BACKEND)
    assert result.outcome in {RuleOutcome.PASSED, RuleOutcome.NOT_APPLICABLE}, result.detail


# Wrappers in a running group


@pytest.mark.parametrize("fault", ["fail_sync_at", "fail_write_at", "full_at"])
async def test_replica_reopens_failed_store_and_continues(
    fault: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    url = f"faulty+sqlite://{tmp_path}/raft.db?{fault}=8"
    async with Network("test", data_dir=tmp_path / "node") as network, join(network, url) as group:
        await group.when().online()
        peer = network.peer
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
    failed = [each for each in caplog.messages if "the store failed (1 of 3)" in each]
    assert len(failed) == (fault != "full_at")
    store = open_storage(url, peer=peer)
    (identity_,) = store.logs()
    assert store.log(identity_).last().index >= applied
    store.close()


async def test_three_replicas_agree_after_each_disk_fails(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    world = World()
    nodes = [await world.node() for _ in range(3)]
    faults = ["fail_sync_at=10", "fail_write_at=14", "full_at=12"]
    groups = [
        (
            node.groups.with_key(KEY)
            .with_state_machine(Counter())
            .with_log_storage(f"faulty+lmdb://{tmp_path}/{number}?{fault}")
            .with_consensus_config(fast(bootstrap_expect=3))
            .join()
        )
        for number, (node, fault) in enumerate(zip(nodes, faults, strict=True))
    ]
    await settle(groups)
    applied = unknown = 0
    for number in range(60):
        try:
            await groups[number % 3].execute(Counter.Increment(1))
            applied += 1
        except Offline:
            await settle(groups)
        except OutcomeUnknown:
            unknown += 1
            await settle(groups)
    await settle(groups)
    values = {await group.query(Counter.Value(), Consistency.STRONG) for group in groups}
    assert len(values) == 1
    assert applied <= values.pop() <= applied + unknown
    assert sum("the store failed (1 of 3)" in each for each in caplog.messages) == 2
    await close_all(groups)
    await world.close()
