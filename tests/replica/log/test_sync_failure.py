"""Nodes whose store does not declare `SYNC_FAILURE_SAFE`, after a write to it has failed."""

import asyncio
import errno
import pickle
import re
import shlex
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from mosaik.admin.copy import copy_store
from mosaik.errors import (
    GroupTerminated,
    Offline,
    OutcomeUnknown,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.machines import Counter
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import IndexRange
from mosaik.storage import Batch, Capability, open_storage
from mosaik.storage.framework.format import sync_failure
from tests.storage.support import PEER, entries, identity
from tests.support.fakes import fast
from tests.support.members import AnyGroup, Members


@pytest.fixture(autouse=True)
def declared_as_on_linux(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mosaik.storage.protocol.WITH_PLAIN_SYNC", frozenset(Capability))


class Holed:
    """A store with a write-ahead log: a power loss drops the batch of a failed sync and all later ones."""

    durable = True

    def __init__(self, path: str) -> None:
        self.path = Path(path)
        #: What the next write raises, and whether the batch is visible afterwards.
        self.failure: tuple[Exception, bool] | None = None
        self._disk: bytes | None = None
        self._data: dict[int, bytes] = {}

    def open(self) -> None:
        self._data = pickle.loads(self.path.read_bytes()) if self.path.exists() else {}

    def state(self) -> bytes | None:
        return self._data.get(-1)

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        return [(index, data) for index, data in self._data.items() if first <= index <= last]

    def write(self, batch: Batch) -> None:
        (error, is_visible), self.failure = self.failure or (None, True), None
        if error is not None:
            self._disk = self._disk or self.path.read_bytes()
        if is_visible:
            for first, last in batch.delete:
                self._data = {i: data for i, data in self._data.items() if not first <= i <= last}
            self._data.update([*batch.entries, (-1, batch.state)])
            self.path.write_bytes(pickle.dumps(self._data))
        if error is not None:
            raise error

    def close(self) -> None: ...

    def fail_sync(self) -> None:
        self.failure = RuntimeError("commit failed"), True

    def lose_power(self) -> None:
        assert self._disk is not None
        self.path.write_bytes(self._disk)


def fail_write(store: Holed, error: Exception, *, is_visible: bool = True) -> None:
    with closing(open_storage(store, peer=PEER)) as handle:
        log = handle.log(identity())
        log.append(entries(2, log.last_id))
        store.failure = error, is_visible
        with pytest.raises(StoragePoisoned):
            log.append(entries(1, log.last_id))


def is_untrusted(store: Holed) -> bool:
    with closing(open_storage(store, peer=PEER)) as handle:
        return handle.shared.access.sync_failure.is_untrusted


def chained(error: Exception, link: str, earlier: Exception) -> Exception:
    setattr(error, link, earlier)
    return error


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("error", "is_visible", "expected"),
    [
        (RuntimeError("commit failed"), True, True),
        (OSError(errno.EIO, "?"), False, True),
        (RuntimeError("disk I/O error"), False, True),
        (RuntimeError("fdatasync failed"), False, True),
        (chained(OSError(errno.EIO, "?"), "__cause__", RuntimeError("code -2")), False, True),
        (chained(RuntimeError("no rollback"), "__context__", OSError(errno.EIO, "?")), False, True),
        (ConnectionError("reset by peer"), False, False),
        (RuntimeError("async call timed out"), False, False),
    ],
)
def test_store_is_untrusted_unless_the_failed_batch_left_no_trace(
    error: Exception, is_visible: bool, expected: bool, tmp_path: Path
) -> None:
    store = Holed(str(tmp_path / "log"))
    fail_write(store, error, is_visible=is_visible)
    assert not sync_failure._failed, "a restart would forget the failure"
    assert [is_untrusted(store), is_untrusted(store)] == [expected, expected]


def test_store_that_declares_the_capability_stays_trusted(tmp_path: Path) -> None:
    store = type("Safe", (Holed,), {"capabilities": frozenset(Capability)})(str(tmp_path / "log"))
    fail_write(store, OSError(errno.EIO, "?"))
    assert not list(tmp_path.glob("*.sync-failure"))
    assert not is_untrusted(store)


def test_failure_that_the_disk_refuses_to_record_is_recorded_at_the_next_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: Path) -> None:
        raise OSError(errno.EIO, "?")

    store = Holed(str(tmp_path / "log"))
    with monkeypatch.context() as patch:
        patch.setattr(sync_failure, "make_directory", refuse)
        fail_write(store, RuntimeError("commit failed"))
    assert is_untrusted(store)
    assert (tmp_path / "log.mosaik.sync-failure").exists()


def test_new_store_in_place_of_an_untrusted_one_is_trusted(tmp_path: Path) -> None:
    store = Holed(str(tmp_path / "log"))
    fail_write(store, OSError(errno.EIO, "?"))
    store.path.unlink()
    (tmp_path / "log.mosaik.watermark").unlink()
    assert not is_untrusted(store)


def test_failed_write_while_opening_makes_the_store_untrusted(tmp_path: Path) -> None:
    store = Holed(str(tmp_path / "log"))
    assert not is_untrusted(store)
    store.fail_sync()
    with pytest.raises(StorageUnavailable):
        is_untrusted(store)
    assert is_untrusted(store)


def test_power_loss_keeps_term_and_vote_and_makes_lost_entries_suspect(tmp_path: Path) -> None:
    store = Holed(str(tmp_path / "log"))
    fail_write(store, RuntimeError("commit failed"))
    with closing(open_storage(store, peer=PEER)) as handle:
        log = handle.log(identity())
        voted = replace(log.hard_state, term=9, voted_for=Replica(PEER, bytes(16), 0))
        log.write(WriteBatch(hard_state=voted))
        log.append(entries(4, log.last_id))
        # Closing flushes the watermark, which a power loss does not.
        watermark = (tmp_path / "log.mosaik.watermark").read_bytes()
    (tmp_path / "log.mosaik.watermark").write_bytes(watermark)
    store.lose_power()
    for _ in range(2):
        with closing(open_storage(store, peer=PEER)) as handle:
            log = handle.log(identity())
            assert (log.hard_state, log.last_id.index, log.suspect) == (voted, 2, IndexRange(3, 7))
            assert handle.shared.access.sync_failure.is_untrusted


async def increment(group: AnyGroup) -> int:
    """Return the result of the first attempt that is acknowledged."""
    while True:
        await group.when().online()
        with suppress(Offline, OutcomeUnknown):
            return int((await group.execute(Counter.Increment(1))).result)
        await asyncio.sleep(0.01)


@pytest.mark.slow
async def test_untrusted_majority_recovers_from_its_peer_after_a_power_loss(
    members: Members, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    stores = [Holed(str(tmp_path / f"log{number}")) for number in range(3)]
    for store in stores:
        await members.add(storage=store, consensus=fast(bootstrap_expect=3))
    async with asyncio.timeout(30):
        groups = [member.join() for member in members]
        acknowledged = max([await increment(group) for group in groups])
        for store in stores[:2]:
            store.fail_sync()
        await increment(groups[2])
        for group in groups:
            acknowledged = await increment(group)
        reports = [await group.inspect() for group in groups]
        codes = [{each.code for each in report.problems if not each.peer} for report in reports]
        assert ["untrusted_store" in each for each in codes] == [True, True, False]
        for group in groups:
            await group.close()
        for store in stores[:2]:
            store.lose_power()
        groups = [member.join() for member in members]
        for number, group in enumerate(groups, 1):
            assert await increment(group) >= acknowledged + number
        for group in groups:
            await group.close()
    assert caplog.text.count("was rolled back: the log of group") == 2


@pytest.mark.slow
async def test_sole_voter_stops_until_its_log_is_copied(members: Members, tmp_path: Path) -> None:
    store = Holed(str(tmp_path / "log"))
    member = await members.add(storage=store, consensus=fast(bootstrap_expect=1))
    async with asyncio.timeout(30):
        async with member.join() as group:
            assert await increment(group) == 1
            store.fail_sync()
            with pytest.raises(GroupTerminated, match="No voter has a trusted store"):
                await increment(group)
        async with member.join() as group:
            with pytest.raises(GroupTerminated) as caught:
                await increment(group)
        command = re.search(r"`mosaik log copy (.*?)`", str(caught.value))
        assert command is not None
        source = shlex.split(command[1])[0]
        target = source.replace(store.path.as_posix(), (tmp_path / "new").as_posix())
        await asyncio.to_thread(copy_store, source, target, data_dir=member.directory)
        async with member.join(storage=target) as group:
            assert await increment(group) == 3  # The command of the failed write is in the log.


def test_copy_after_a_power_loss_keeps_the_vote(tmp_path: Path) -> None:
    store = Holed(str(tmp_path / "log"))
    fail_write(store, RuntimeError("commit failed"))
    with closing(open_storage(store, peer=PEER)) as handle:
        log, source = handle.log(identity()), handle.describe().url
        while log.last_id.index > 2:
            log.truncate(log.last_id.index)
        voted = replace(log.hard_state, term=9, voted_for=Replica(PEER, bytes(16), 0))
        log.write(WriteBatch(hard_state=voted))
    store.lose_power()
    target = source.replace(store.path.as_posix(), (tmp_path / "new").as_posix())
    assert [each.hard_state for each in copy_store(source, target).logs] == [voted]
