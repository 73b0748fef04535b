"""`Bucket`, which stores the bases and runs of a continuous backup (see `BackupObject`).

Every method streams, and compresses, encrypts and verifies off the event loop.
"""

import builtins
from bisect import bisect_left, bisect_right
from collections.abc import AsyncGenerator, AsyncIterable, Iterable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any, Final, NamedTuple, cast

from msgspec.structs import replace

from mosaik._util.loops import run_in_thread
from mosaik.errors import CodecError, ConfigError, CorruptEntry, InvalidSnapshot, StorageUnavailable
from mosaik.primitives.encryption import Keys, require_key
from mosaik.primitives.entry import Entry
from mosaik.primitives.run import Entries
from mosaik.storage.backup.bucket.coverage import path_from, stretches
from mosaik.storage.backup.bucket.end_marker import (
    ListingEnd,
    ShortListing,
    list_to_end,
    put_marker,
)
from mosaik.storage.backup.bucket.lister import Lister
from mosaik.storage.backup.bucket.names import BackupObject, Chain, parse_name
from mosaik.storage.backup.bucket.run_format import RunDecoder, RunEncoder, RunHeader
from mosaik.storage.backup.clock_offset import largest_offset
from mosaik.storage.backup.format import (
    BackupDecoder,
    BackupHeader,
    LogHeader,
    Piece,
    decrypt_backup,
    encrypt_backup,
)
from mosaik.storage.framework.format.metadata import refuse_later_log_format
from mosaik.storage.snapshots.contract import SnapshotStore
from mosaik.storage.snapshots.file import FileSnapshotStore
from mosaik.storage.snapshots.registry import open_snapshot_store
from mosaik.storage.snapshots.stalls import StallWatch

#: The bytes of entries that a caller should pass to `Bucket.put_run` at most, but for one large entry.
RUN_SIZE: Final = 4 << 20

#: A decoded part of a base or a run.
type Content = Piece | RunHeader | Entries[Any]


class Listed(NamedTuple):
    """The sorted objects that a listing has shown, and whether that listing was complete."""

    objects: list[BackupObject]
    end: ListingEnd


def open_bucket(url: str, keys: Keys = ()) -> Bucket:
    """Return the continuous backup at a URL, without accessing it. A wrong URL raises `ConfigError`."""
    if "://" not in url:
        raise ConfigError(
            "the URL of a backup has the form file:///absolute/path or s3://bucket/prefix"
        )
    store = open_snapshot_store(url, data_dir=None)
    if isinstance(store, FileSnapshotStore):
        store = FileSnapshotStore(store.directory, must_exist=True)
    return Bucket(store, keys)


class Bucket:
    """The objects of a continuous backup in a directory or an object store. The first key encrypts new ones.

    An outage or a missing object raises `SnapshotUnavailable`, a full store `StorageFull`, a missing key or
    a later format `StorageMismatch`, and an object that is not what its name says `CorruptEntry`.
    """

    def __init__(self, store: SnapshotStore, keys: Keys = (), lister: Lister | None = None) -> None:
        self.store: Final = store
        self.lister: Final = lister or Lister()
        self.keys: Final = keys
        self.url: Final = store.url
        self.watch: Final = StallWatch(store)

    async def close(self) -> None:
        await self.store.close()

    async def list(self, prefix: str = "") -> builtins.list[BackupObject]:
        """Return the objects whose names start with ``prefix``, sorted, or raise `ShortListing`."""
        objects, end = await self.list_with_end(prefix)
        if end is ListingEnd.EARLY:
            raise ShortListing(self.url)
        return objects

    async def list_with_end(self, prefix: str = "") -> Listed:
        """Return the objects whose names start with ``prefix``, even if the listing has ended early."""
        names, end = await list_to_end(partial(self.store.names, ""), self.watch)
        return Listed(await self._parse(name for name in names if name.startswith(prefix)), end)

    async def list_related(self, chain: Chain) -> Listed:
        """Return the objects that have ``chain``'s group id, its cluster id, or its group key and machine.

        That includes the objects from before a change of the group's id. The cluster id in ``chain`` may be
        empty. The listing may have ended early.
        """
        names, end = await list_to_end(partial(self.lister.names, self.store), self.watch)
        ids = [each for each in (chain.group, chain.family, chain.cluster) if each]
        related = (name for name in names if any(each in name for each in ids))
        return Listed(await self._parse(related), end)

    async def _parse(self, names: Iterable[str]) -> builtins.list[BackupObject]:
        return await run_in_thread(
            lambda: sorted(filter(None, (parse_name(name, self.url) for name in names)))
        )

    def keys_of(self, chain: Chain) -> Keys:
        """Return the one key that encrypts the objects of ``chain``, or no key if they are not encrypted."""
        return (require_key(self.keys, chain.key, "the backup", self.url),) if chain.key else ()

    # -- writing -----------------------------------------------------------------------------------

    async def mark_end(self) -> None:
        """Store the end marker, by which later listings are known to be complete."""
        await put_marker(self.watch)

    async def put_base(
        self, header: LogHeader, end_ms: int, frames: AsyncGenerator[bytes]
    ) -> BackupObject:
        """Store a full backup of one log as a base, and return the new object.

        ``frames`` yields the unencrypted backup, and is closed afterwards. ``header`` describes the log,
        which must start at its snapshot if it has one. ``end_ms`` is the timestamp of the last entry.
        """
        base = _describe_base(header, end_ms, self.keys)
        await self._put(base, frames)
        return base

    async def put_run(self, header: RunHeader, entries: Sequence[Entry[Any]]) -> BackupObject:
        """Store consecutive committed entries, at least one, as a run, and return the new object."""
        chain = Chain.of(header.group, header.cluster_id, self.keys)
        last = entries[-1]
        run = _describe_run(chain, entries[0], last.index, last.checksum, last.time_ms)

        async def encode() -> AsyncGenerator[bytes]:
            encoder = RunEncoder()
            yield await run_in_thread(lambda: encoder.start(header) + encoder.entries(entries))

        await self._put(run, encode())
        return run

    async def _put(self, target: BackupObject, plain: AsyncGenerator[bytes]) -> None:
        async with aclosing(encrypt_backup(self.keys_of(target.chain), plain)) as blocks:
            await self.watch.put(target.name, blocks)

    # -- reading -----------------------------------------------------------------------------------

    async def verify(self, stored: BackupObject) -> None:
        """Read a whole object, and check that it holds the range of the log that its name states."""
        async with aclosing(self.read(stored)) as contents:
            async for _ in contents:
                pass

    async def read(self, stored: BackupObject) -> AsyncGenerator[Content]:
        """Yield the decoded and verified parts of an object, such as its header and batches of entries.

        The object is known to be complete only after its last part.
        """
        keys = self.keys_of(stored.chain)
        decoder = BackupDecoder(stored.name) if stored.is_base else RunDecoder()
        check = _NameCheck(stored, keys)
        try:
            async with aclosing(decrypt_backup(keys, self.watch.get(stored.name))) as blocks:
                is_last = False
                while not is_last:
                    block = await anext(blocks, None)
                    is_last = block is None
                    contents = decoder.finish() if block is None else decoder.feed(block)
                    # One part at a time, because a small block may expand to many large ones.
                    while (content := await run_in_thread(next, contents, None)) is not None:
                        check.add(content)
                        yield content
            check.finish()
        except (CodecError, InvalidSnapshot, StorageUnavailable) as error:  # those of the decoders
            reason = f"the backup {stored.name} is corrupt: {error}"
            raise CorruptEntry(0, reason, url=self.url) from error

    async def read_path(
        self, path: Sequence[BackupObject]
    ) -> AsyncGenerator[tuple[BackupObject, Content]]:
        """Yield the parts of several objects that continue each other, each part together with its object.

        ``path`` is a result of `path_from`. Where objects overlap, each entry is yielded only once.
        """
        index, checksum = path[0].after, path[0].previous
        for stored in path:
            async with aclosing(self.read(stored)) as contents:
                async for content in contents:
                    if not isinstance(content, builtins.list | Entries):
                        yield stored, content
                    elif entries := _after(content, index):
                        if (entries[0].index, entries[0].previous) != (index + 1, checksum):
                            raise ForkedBackup(index + 1, stored, self.url)
                        index, checksum = entries[-1].index, entries[-1].checksum
                        yield stored, entries

    # -- replacing and deleting --------------------------------------------------------------------

    async def merge(self, runs: Iterable[BackupObject]) -> builtins.list[BackupObject]:
        """Combine each gapless series of runs into one run, and return the runs that exist afterwards.

        Each run is deleted only after its replacement has been read back. A single run is only verified.
        """
        remaining: builtins.list[BackupObject] = []
        for stretch in stretches(runs):
            merged = await self._rewrite(_sources(stretch)) if len(stretch) > 1 else stretch[0]
            remaining += [merged, *await self._delete_contained(merged, stretch)]
        return remaining

    async def delete(self, objects: Iterable[BackupObject]) -> None:
        """Delete objects of the backup.

        Bases go first. An interruption would otherwise leave a base that lacks the entries which follow it.
        """
        for each in sorted(objects, key=lambda each: (not each.is_base, each)):
            await self.watch.wait(self.store.delete(each.name))

    async def _rewrite(self, path: Sequence[BackupObject]) -> BackupObject:
        """Copy the entries of several objects that continue each other into one new run, and return it."""
        headers = [await self.read_header(each) for each in path]
        offset_ms = largest_offset(each.clock_offset_ms for each in headers)
        # The other numbers never decrease along a log.
        header = replace(headers[-1], clock_offset_ms=offset_ms)
        encoder, end = RunEncoder(), path[-1]

        async with aclosing(self.read_path(path)) as contents:
            batches = _only_entries(contents)
            first = await anext(batches)

            async def encode() -> AsyncGenerator[bytes]:
                yield encoder.start(header)
                yield await run_in_thread(encoder.entries, first)
                async for entries in batches:
                    yield await run_in_thread(encoder.entries, entries)

            run = _describe_run(end.chain, first[0], end.last, end.checksum, end.end_ms)
            async with aclosing(batches):
                await self._put(run, encode())
        return run

    async def read_header(self, stored: BackupObject) -> RunHeader:
        """Return what an object says about its log, such as the group and cluster ids, as a `RunHeader`."""
        async with aclosing(self.read(stored)) as contents:
            async for content in contents:
                if header := run_header_of(content):
                    return header
        raise AssertionError("`read` refuses an object without a header")

    async def read_origin(self, base: BackupObject) -> BackupHeader:
        """Return the header that says when and where a base was made."""
        async with aclosing(self.read(base)) as contents:
            head = await anext(contents)
        assert isinstance(head, BackupHeader)
        return head

    async def read_clock_offset(self, stored: BackupObject) -> int:
        """Return the milliseconds by which log timestamps led the wall clock when an object was written."""
        if stored.is_base:
            return (await self.read_origin(stored)).offset_at(stored.end_ms)
        return (await self.read_header(stored)).clock_offset_ms

    async def _delete_contained(
        self, merged: BackupObject, runs: Sequence[BackupObject]
    ) -> builtins.list[BackupObject]:
        """Verify the run ``merged``, and delete those of ``runs`` that it replaces. Return the other ones.

        A run counts as replaced if ``merged`` holds its last entry, with the same checksum.
        """
        unseen = {(each.last, each.checksum) for each in runs}
        ends = sorted({each.last for each in runs})
        async with aclosing(self.read(merged)) as contents:
            async for content in contents:
                if isinstance(content, Entries):
                    unseen -= {*checksums_at(ends, content)}
        others = [each for each in runs if each != merged]
        await self.delete(each for each in others if (each.last, each.checksum) not in unseen)
        return [each for each in others if (each.last, each.checksum) in unseen]


class ForkedBackup(CorruptEntry):
    """The error for an intact object whose entries do not continue those of the object before it.

    It means that two different copies of a log have written to the same backup.
    """

    def __init__(self, index: int, stored: BackupObject, url: str) -> None:
        reason = (
            f"{stored.name} does not continue the entries before it, so the backup holds two "
            "histories, as after a disk was cloned or rolled back"
        )
        super().__init__(index, reason, url=url)
        self.stored = stored


def run_header_of(content: Content) -> RunHeader | None:
    """Return a decoded part of an object as a `RunHeader` if it is a log's header, and otherwise None."""
    if isinstance(content, LogHeader):
        state = content.hard_state
        group = content.identity.group
        return RunHeader(group, state.cluster_id, content.key_floor, state.log_format)
    return content if isinstance(content, RunHeader) else None


def checksums_at(indices: Sequence[int], entries: Sequence[Entry[Any]]) -> list[tuple[int, int]]:
    """Return each of the sorted indices that ``entries`` hold, with its checksum."""
    first, last = entries[0].index, entries[-1].index
    found = indices[bisect_left(indices, first) : bisect_right(indices, last)]
    return [(index, entries[index - first].checksum) for index in found]


def _after(entries: list[Entry[Any]] | Entries[Any], index: int) -> list[Entry[Any]] | Entries[Any]:
    """Return the entries after ``index``, as a sequence of the same kind."""
    skipped = index + 1 - entries[0].index
    return cast("list[Entry[Any]] | Entries[Any]", entries[skipped:]) if skipped > 0 else entries


async def _only_entries(
    contents: AsyncIterable[tuple[BackupObject, Content]],
) -> AsyncGenerator[Entries[Any]]:
    async for _, content in contents:
        if isinstance(content, Entries):
            yield content


def _sources(stretch: Sequence[BackupObject]) -> list[BackupObject]:
    """Return the runs to read in order to merge a sorted, gapless series of runs into one.

    A run that covers the whole series is from an earlier attempt, which may have failed its verification. So
    that run is used only if the others no longer suffice.
    """
    whole = path_from(stretch[0], stretch)
    ends = (whole[0].after, whole[-1].last)
    parts = [each for each in stretch if (each.after, each.last) != ends]
    if parts and (path := path_from(parts[0], parts)) and (path[0].after, path[-1].last) == ends:
        return path
    return whole


def _describe_base(header: LogHeader, end_ms: int, keys: Keys) -> BackupObject:
    return BackupObject(
        Chain.of(header.identity.group, header.hard_state.cluster_id, keys),
        after=header.last_pruned.index,
        last=header.last_id.index,
        previous=header.last_pruned.checksum,
        checksum=header.last_id.checksum,
        start_ms=header.snapshot.metadata.time_ms if header.snapshot else 0,
        end_ms=end_ms,
        is_base=True,
    )


def _describe_run(
    chain: Chain, first: Entry[Any], last: int, checksum: int, end_ms: int
) -> BackupObject:
    after = first.index - 1
    return BackupObject(
        chain, after, last, first.previous, checksum, first.time_ms, end_ms, is_base=False
    )


class _NameCheck:
    """Raises `CodecError` unless an object's contents are the range of the log that its name states."""

    def __init__(self, stored: BackupObject, keys: Keys) -> None:
        self._stored, self._keys = stored, keys
        self._headers = 0
        #: The index, checksum and log time that the parts have reached.
        self._end = (stored.after, stored.previous, stored.start_ms)

    def add(self, content: Content) -> None:
        stored = self._stored
        if header := run_header_of(content):
            self._headers += 1
            self._require(Chain.of(header.group, header.cluster_id, self._keys) == stored.chain)
            refuse_later_log_format(header.log_format, f"the log in the backup {stored.name}")
        if isinstance(content, LogHeader):
            covered = content.snapshot.last_included.index if content.snapshot else 0
            self._require(_describe_base(content, stored.end_ms, self._keys) == stored)
            self._require(covered == stored.after)
        elif isinstance(content, list | Entries):
            first, last = content[0], content[-1]
            self._require((first.index - 1, first.previous) == self._end[:2])
            self._require(first.time_ms >= self._end[2])
            self._end = (last.index, last.checksum, last.time_ms)

    def finish(self) -> None:
        stored = self._stored
        self._require(self._headers == 1)
        self._require(self._end == (stored.last, stored.checksum, stored.end_ms))

    @staticmethod
    def _require(is_true: bool) -> None:
        if not is_true:
            raise CodecError("it does not hold what its name says")
