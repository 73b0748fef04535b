"""A restore from a continuous backup has exactly the state of its point, or is refused."""

import asyncio
import json
import shutil
import time
import tracemalloc
from collections.abc import AsyncGenerator
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import pytest
import time_machine
from msgspec.structs import replace

from mosaik import ConfigError, EncryptionKey, Operator
from mosaik.admin.backup import back_up_store
from mosaik.admin.fetch import Selection, fetch_backups
from mosaik.admin.state.reader import CheckedStateReader
from mosaik.cli import main
from mosaik.errors import NotRetained, SnapshotUnavailable, StorageMismatch
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.storage.backup.bucket.bucket import Bucket, Listed, open_bucket
from mosaik.storage.backup.bucket.end_marker import END_MARKER, ListingEnd
from mosaik.storage.backup.bucket.names import BackupObject
from mosaik.storage.backup.bucket.run_format import RunHeader
from mosaik.storage.backup.checked import check_backup
from mosaik.storage.backup.format import BackupHeader
from mosaik.storage.backup.point import Moment
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.admin.logs import entries_of
from tests.admin.notes import Notes
from tests.replica.snapshots.sole_voter import running
from tests.storage.backup.bucket.logs import Log, corrupt, put_backup
from tests.storage.backup.bucket.short import end_listings_early

KEY = EncryptionKey(bytes(32))


class History(NamedTuple):
    """Twelve notes. ``backups`` were made after notes 2, 6 and 10, the first without a snapshot."""

    backups: list[bytes]
    entries: list[Entry[Any]]
    run_header: RunHeader
    #: The entry of each note, counting from 1.
    notes: dict[int, Moment]


async def record(directory: Path) -> History:
    backups: list[bytes] = []
    entries: dict[int, Entry[Any]] = {}
    indices: dict[int, int] = {}
    with time_machine.travel(datetime(2026, 3, 1, tzinfo=UTC)):
        async with running(directory / "node", Notes()) as group:
            for number in range(1, 13):
                await asyncio.sleep(0.005)  # Each note has a log time of its own.
                indices[number] = int(await group.execute(Notes.add(str(number))))
                await group.backup(path := directory / f"{number}.backup")
                entries |= {each.index: each for each in entries_of(path)}
                if number in (2, 6, 10):
                    backups.append(path.read_bytes())
                if number in (5, 9):
                    await group.snapshot()
    (log,) = check_backup(directory / "12.backup").logs
    notes = {number: Moment(at, entries[at].time_ms) for number, at in indices.items()}
    run_header = RunHeader(log.identity.group, log.hard_state.cluster_id)
    return History(backups, [*entries.values()], run_header, notes)


@pytest.fixture(scope="module")
def history() -> History:
    with TemporaryDirectory() as directory:
        return asyncio.run(record(Path(directory)))


class Shipped:
    """A continuous backup in a directory, which a test fills from the `History`. Points are note numbers."""

    def __init__(self, history: History, directory: Path) -> None:
        self.history, self.directory = history, directory
        (directory / "bucket").mkdir()
        self.url = (directory / "bucket").as_uri()
        self.bucket = open_bucket(self.url)
        (directory / "bucket" / END_MARKER).touch()

    def index(self, note: int) -> int:
        return self.history.notes[note].index

    def time(self, note: int, later_ms: int = 0) -> datetime:
        return self.history.notes[note].time + timedelta(milliseconds=later_ms)

    async def base(self, note: int) -> BackupObject:
        (path := self.directory / "base").write_bytes(self.history.backups[note // 4])
        return await put_backup(self.bucket, path)

    async def run(self, after: int, last: int) -> BackupObject:
        entries = self.history.entries[self.index(after) : self.index(last)]
        return await self.bucket.put_run(self.history.run_header, entries)

    async def fill(self) -> list[BackupObject]:
        bases = [await self.base(note) for note in (2, 6)]
        return bases + [await self.run(*cut) for cut in ((2, 4), (3, 7), (7, 9), (9, 12))]

    async def fill_with_gap(self) -> None:
        await self.base(2)
        await self.run(2, 4)
        await self.base(10)
        await self.run(10, 12)

    def fetch(self, point: Any = None, **options: Any) -> int:
        """Return the number of notes at a point."""
        with TemporaryDirectory() as directory:
            (fetched,) = fetch_backups(self.url, Path(directory), Selection(point, **options))
            return CheckedStateReader(fetched.contents).state(point).count("texts")

    async def restore(self, until: Any = None, **options: Any) -> int:
        """Return the number of notes in a node that starts from a restore."""
        shutil.rmtree(node := self.directory / "restored", ignore_errors=True)
        await Operator.restore(
            self.url, "sqlite", data_dir=node, new_cluster=True, until=until, **options
        )
        async with running(node, Notes()) as group:
            notes: list[str] = await group.query(Notes.all())
            await group.execute(Notes.add("more"))
        assert notes == [str(number + 1) for number in range(len(notes))]
        return len(notes)


@pytest.fixture
def shipped(history: History, tmp_path: Path) -> Shipped:
    return Shipped(history, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("note", [8, 1, 5])
async def test_node_starts_at_an_index_or_a_time(shipped: Shipped, note: int) -> None:
    await shipped.fill()
    assert await shipped.restore(shipped.index(note)) == note
    assert await shipped.restore(shipped.time(note)) == note


@pytest.mark.slow
async def test_restore_without_a_point_reaches_the_end_and_reports_it(shipped: Shipped) -> None:
    await shipped.fill()
    assert await shipped.restore() == 12
    (report,) = await Operator.restore(shipped.url, "sqlite", data_dir="unused", dry_run=True)
    assert (report.index, report.time) == (shipped.index(12), shipped.time(12))


async def test_point_in_a_gap_or_after_the_end_is_refused(shipped: Shipped) -> None:
    await shipped.fill_with_gap()
    for point, problem in (
        (shipped.time(6), "in a gap"),
        (shipped.time(4), "in a gap"),  # The next entry may have the same log time.
        (shipped.index(5), "in a gap"),
        (shipped.time(12, 1), "after the backup's end"),
        (shipped.index(12) + 1, "after the backup's end"),
    ):
        with pytest.raises(NotRetained, match=f"{problem}.*{shipped.index(4)}.*{shipped.index(9)}"):
            shipped.fetch(point)
    for point, note in (shipped.index(4), 4), (shipped.time(3, 1), 3), (shipped.time(9), 9):
        assert shipped.fetch(point) == note


async def test_missing_run_is_refused_instead_of_restoring_an_older_state(shipped: Shipped) -> None:
    objects = await shipped.fill()
    await shipped.bucket.delete([objects[-2]])
    with pytest.raises(NotRetained, match="follows a gap"):
        shipped.fetch()


@pytest.mark.slow
async def test_restore_before_a_gap_warns_of_revocations_and_keeps_the_log_time(
    shipped: Shipped, caplog: pytest.LogCaptureFixture
) -> None:
    await shipped.fill_with_gap()
    with time_machine.travel(shipped.time(1)):
        assert await shipped.restore(shipped.index(3)) == 3
        async with running(shipped.directory / "restored", Notes()) as group:
            await group.backup(later := shipped.directory / "later.backup")
    assert "revoke them anew" in caplog.text
    assert entries_of(later)[-1].time_ms >= shipped.history.notes[12].time_ms


@pytest.mark.slow
async def test_several_clusters_need_a_choice(shipped: Shipped) -> None:
    await shipped.fill()
    own = shipped.history.run_header
    entry = seal(EntryKind.NOOP, 1000, 9, 1 << 41, b"", 0)
    await shipped.bucket.put_run(RunHeader(own.group, b"\xff" * 32), [entry])
    for clusters in (), ["ffff", own.cluster_id.hex()], ["xyz"]:
        with pytest.raises(ConfigError, match=f"{own.cluster_id[:8].hex()} from the beginning"):
            shipped.fetch(clusters=clusters)
    assert shipped.fetch(clusters=[own.cluster_id.hex()[:12]]) == 12


@pytest.mark.slow
async def test_corrupt_object_is_bypassed_if_others_hold_the_point(
    shipped: Shipped, caplog: pytest.LogCaptureFixture
) -> None:
    _, base, *_, last = await shipped.fill()
    await corrupt(shipped.bucket, base)
    assert shipped.fetch() == 12
    assert base.name in caplog.text
    await corrupt(shipped.bucket, last)
    assert shipped.fetch(shipped.index(8), to_end=True) == 8
    with pytest.raises(NotRetained, match=f"{last.name} is corrupt"):
        shipped.fetch()


@pytest.mark.slow
@pytest.mark.parametrize("length", [1, 9], ids=["shorter", "longer"])
async def test_point_after_a_fork_is_refused(shipped: Shipped, length: int) -> None:
    await shipped.fill()
    entries = [shipped.history.entries[shipped.index(9) - 1]]
    for _ in range(length):
        last = entries[-1]
        entries.append(seal(EntryKind.NOOP, last.index + 1, 9, last.time_ms, b"", last.checksum))
    await shipped.bucket.put_run(shipped.history.run_header, entries[1:])
    with pytest.raises(NotRetained, match="two copies of the cluster"):
        shipped.fetch()
    assert shipped.fetch(shipped.index(9), to_end=True) == 9


def list_stale_once(monkeypatch: pytest.MonkeyPatch, objects: list[BackupObject]) -> None:
    listings, list_now = [Listed(sorted(objects), ListingEnd.VERIFIED)], Bucket.list_with_end

    async def list_with_end(bucket: Bucket, prefix: str = "") -> Listed:
        return listings.pop() if listings else await list_now(bucket, prefix)

    monkeypatch.setattr(Bucket, "list_with_end", list_with_end)


@pytest.mark.slow
async def test_bucket_is_listed_again_if_a_merge_removes_an_object(
    shipped: Shipped, monkeypatch: pytest.MonkeyPatch
) -> None:
    objects = await shipped.fill()
    await shipped.bucket.merge(objects[2:])
    list_stale_once(monkeypatch, objects)
    assert shipped.fetch() == 12


@pytest.mark.slow
@pytest.mark.parametrize("note", [None, 3])
async def test_restore_from_a_short_listing_is_refused_unless_it_is_accepted(
    shipped: Shipped,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    note: int | None,
) -> None:
    await shipped.fill()
    end_listings_early(monkeypatch, 1)
    point = note and shipped.index(note)
    with pytest.raises(SnapshotUnavailable, match=r"ends early.*--accept-short-listing"):
        await shipped.restore(point)
    assert not (shipped.directory / "restored").exists()
    assert await shipped.restore(point, accept_short_listing=True) == (note or 9)
    assert "only the listed objects are used" in caplog.text


async def test_short_listing_without_any_object_is_not_called_empty(
    shipped: Shipped, monkeypatch: pytest.MonkeyPatch
) -> None:
    end_listings_early(monkeypatch, len(await shipped.fill()))
    with pytest.raises(SnapshotUnavailable, match="ends early"):
        shipped.fetch()


@pytest.mark.slow
@pytest.mark.parametrize("has_marker", [False, True], ids=["ends early", "moves back"])
async def test_second_listing_that_is_short_ends_the_restore(
    shipped: Shipped, monkeypatch: pytest.MonkeyPatch, has_marker: bool
) -> None:
    objects = await shipped.fill()
    await shipped.bucket.merge(objects[2:5])
    if has_marker:
        await shipped.bucket.delete(objects[5:])
    else:
        end_listings_early(monkeypatch, 0)
    list_stale_once(monkeypatch, objects)
    with pytest.raises(SnapshotUnavailable, match="ends early"):
        shipped.fetch()


def test_dry_run_calls_a_backup_intact_only_if_its_end_is_verified(
    shipped: Shipped, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def run(*options: str) -> tuple[int, bool, str]:
        status = main(["log", "restore", shipped.url, "sqlite", "--dry-run", *options])
        out, err = capsys.readouterr()
        return status, "intact" in out, err

    asyncio.run(shipped.fill())
    status, is_intact, err = run()
    assert (status, is_intact, "unverified" in err) == (0, True, False)
    end_listings_early(monkeypatch, 1)
    assert run()[:2] == (1, False)
    status, is_intact, err = run("--accept-short-listing")
    assert (status, is_intact, "ends early" in err) == (0, False, True)
    (marker := shipped.directory / "bucket" / END_MARKER).unlink()
    status, is_intact, err = run()
    assert (status, is_intact, "end of the backup is unverified" in err) == (0, False, True)
    assert not marker.exists()


def test_state_from_a_short_listing_is_refused_unless_it_is_accepted(
    shipped: Shipped, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    asyncio.run(shipped.fill())
    end_listings_early(monkeypatch, 1)
    assert main(["state", "show", "--from", shipped.url]) == 1
    assert "--accept-short-listing" in capsys.readouterr().err
    assert main(["state", "show", "--from", shipped.url, "--accept-short-listing"]) == 0
    assert "only the listed objects are used" in capsys.readouterr().err


async def test_object_that_is_listed_but_unreadable_ends_the_restore(
    shipped: Shipped, monkeypatch: pytest.MonkeyPatch
) -> None:
    await shipped.fill()

    async def refuse(*_: object) -> AsyncGenerator[bytes]:
        yield b""
        raise SnapshotUnavailable("denied")

    monkeypatch.setattr(FileSnapshotStore, "get", refuse)
    with pytest.raises(SnapshotUnavailable, match="denied"):
        shipped.fetch()


async def test_newest_state_needs_the_newest_key(shipped: Shipped) -> None:
    await shipped.base(2)
    await shipped.run(2, 7)
    shipped.bucket = open_bucket(shipped.url, (KEY,))
    await shipped.base(6)
    await shipped.run(6, 12)
    with pytest.raises(StorageMismatch, match=KEY.id):
        shipped.fetch()
    assert shipped.fetch(shipped.index(7)) == 7
    (report,) = await Operator.restore(
        shipped.url, "sqlite", data_dir=shipped.directory / "restored", encryption_key=KEY
    )
    assert report.index == shipped.index(12)


async def test_key_that_a_later_run_retires_stays_retired(shipped: Shipped) -> None:
    await shipped.base(2)
    own = shipped.history.run_header
    entries = shipped.history.entries[shipped.index(8) :]
    await shipped.bucket.put_run(RunHeader(own.group, own.cluster_id, key_floor=3), entries)
    selection = Selection(shipped.index(1), to_end=True)
    (fetched,) = fetch_backups(shipped.url, shipped.directory, selection)
    assert fetched.contents.logs[0].key_floor == 3


@pytest.mark.slow
@pytest.mark.real_time
async def test_commands_read_the_url_and_print_the_point(
    shipped: Shipped, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    await shipped.fill()
    monkeypatch.chdir(shipped.directory)
    Path("mosaik.toml").write_text('[network]\ndata_dir = "node"\n[storage]\nurl = "sqlite"')

    async def mosaik(command: str) -> str:
        assert await asyncio.to_thread(main, command.split()) == 0
        return capsys.readouterr().out

    rows = await mosaik(f"state show texts --json --from {shipped.url} --at {shipped.index(4)}")
    assert len(rows.splitlines()) == 4
    changes = await mosaik(f"state history texts --json --from {shipped.url}")
    assert sum(json.loads(each)["command"] == "add" for each in changes.splitlines()) == 12
    planned = json.loads(await mosaik(f"log restore {shipped.url} --dry-run --json"))
    assert planned["points"][0]["index"] == shipped.index(12)
    restored = await mosaik(f"log restore {shipped.url} --new-cluster --yes")
    assert f"restored up to {shipped.history.notes[12]}" in restored
    assert Path("node/sqlite.db").exists()


@pytest.mark.slow
@pytest.mark.parametrize("is_hot", [True, False])
async def test_time_after_a_file_was_made_is_refused(tmp_path: Path, is_hot: bool) -> None:
    backup = tmp_path / "app.backup"
    async with running(tmp_path / "node", Notes()) as group:
        await group.execute(Notes.add("only"))
        await asyncio.sleep(0.01)
        idle = datetime.fromtimestamp(time.time(), UTC)
        await asyncio.sleep(0.01)
        if is_hot:
            await group.backup(backup)
    if not is_hot:
        back_up_store("sqlite", backup, data_dir=tmp_path / "node")

    async def plan_restore(until: datetime) -> None:
        options: Any = {"data_dir": tmp_path, "new_cluster": True, "dry_run": True}
        await Operator.restore(backup, "sqlite", until=until, **options)

    # A running group is known to have been idle. A stopped node may have missed commands.
    with nullcontext() if is_hot else pytest.raises(NotRetained):
        await plan_restore(idle)
    with pytest.raises(NotRetained, match="name none for the newest state"):
        await plan_restore(idle + timedelta(hours=1))


@pytest.mark.campaign
async def test_memory_of_merging_and_fetching_is_far_below_the_size_of_the_backup(
    tmp_path: Path,
) -> None:
    noise = Random(0).randbytes(500_000)
    (tmp_path / "bucket").mkdir()
    bucket, log = open_bucket(url := (tmp_path / "bucket").as_uri()), Log(61, padding=noise)
    # Eight downloads may hold two blocks of 1 MiB each, so the backup must be far larger than that.
    await log.put_base(bucket, 1, 1, [Random(n).randbytes(500_000) for n in range(120)])
    runs = await log.put_runs(bucket, *((at, at + 6) for at in range(1, 61, 6)))
    tracemalloc.start()
    try:
        await bucket.merge(runs)
        (fetched,) = fetch_backups(url, tmp_path, Selection())
        (copy,) = fetched.contents.readers
        size = sum(map(len, copy.read_chunks()))
        size += sum(len(entry.sealed) for entries in copy.read_entries() for entry in entries)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < size / 4


async def merge_a_run_with_a_clock_offset(shipped: Shipped) -> None:
    await shipped.base(2)
    header = replace(shipped.history.run_header, clock_offset_ms=60_000)
    entries = shipped.history.entries[shipped.index(4) : shipped.index(6)]
    await shipped.run(2, 4)
    await shipped.bucket.merge(
        [await shipped.bucket.put_run(header, entries), await shipped.run(6, 8)]
    )


@pytest.mark.slow
async def test_time_is_refused_until_a_base_follows_a_clock_offset(shipped: Shipped) -> None:
    await merge_a_run_with_a_clock_offset(shipped)
    await shipped.base(10)
    for note in 3, 7:
        with pytest.raises(NotRetained, match="60 s ahead of a host's clock"):
            shipped.fetch(shipped.time(note))
        assert shipped.fetch(shipped.index(note)) == note
    assert shipped.fetch(shipped.time(10)) == 10
    (fetched,) = fetch_backups(shipped.url, shipped.directory, Selection(shipped.index(7)))
    with pytest.raises(NotRetained, match="Name an index"):
        CheckedStateReader(fetched.contents).state(shipped.time(3))


async def test_time_is_refused_if_the_backup_ends_in_the_future(
    shipped: Shipped, monkeypatch: pytest.MonkeyPatch
) -> None:
    await shipped.fill()
    monkeypatch.setattr(
        "time.time_ns", lambda: (shipped.history.notes[12].time_ms - 60_000) * 10**6
    )
    with pytest.raises(NotRetained, match="60 s ahead of"):
        shipped.fetch(shipped.time(3))


def test_header_without_a_measured_offset_shows_only_entries_from_its_future() -> None:
    head = BackupHeader(100_000, "0.13.0", "", b"", hot=True)
    assert [head.offset_at(end_ms) for end_ms in (0, 101_000, 160_000)] == [0, 0, 60_000]
