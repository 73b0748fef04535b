"""Capturing and restoring a machine's state."""

from collections.abc import Iterable
from itertools import islice

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from mosaik.errors import InvalidSnapshot, SnapshotUnavailable
from mosaik.machines import Counter
from mosaik.primitives.access import Access
from mosaik.primitives.hard_state import LogId, SnapshotMetadata
from mosaik.replica.sessions.session_table import SessionImage
from mosaik.replica.snapshots import contents
from mosaik.replica.snapshots.contents import Capture
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.memory import MemorySnapshotStore


def test_snapshot_lists_revoked_names_in_the_same_order_in_every_process() -> None:
    names = [f"caller {number:02}" for number in range(20)]
    (chunk,) = contents.encode_rows([Access(frozenset(names))])
    assert msgpack.decode(chunk) == [[3, names]]


def test_capture_of_plain_bytes_is_refused_with_the_remedy() -> None:
    def snapshot(_: object) -> bytes:
        return b"state"

    with pytest.raises(SnapshotUnavailable, match="yield the bytes"):
        Capture(type("Unchunked", (Counter,), {"snapshot": snapshot})(), SessionImage.empty())


@pytest.mark.parametrize(("wanted", "raises"), [(1, False), (1, True), (5, False)])
async def test_restore_from_unexpected_file_fails_and_withholds_the_last_chunk(
    wanted: int, raises: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All checksums are right, and the machine never asks for the end of the file."""
    monkeypatch.setattr(contents, "_READ_AHEAD", 1)
    monkeypatch.setattr(contents, "_FEED_BYTES", 1)
    seen: list[bytes] = []

    class Hasty(Counter):
        def snapshot(self) -> Iterable[bytes]:
            return [b"chunk"] * 5

        def restore(self, chunks: Iterable[bytes]) -> None:
            seen.extend(islice(chunks, wanted))
            if raises:
                raise ValueError("not my state")

    archive = SnapshotArchive(MemorySnapshotStore(), group=b"group", peer=b"peer")
    written = await archive.write(
        LogId(), SnapshotMetadata(), Capture(Hasty(), SessionImage.empty()).chunks()
    )
    with pytest.raises(InvalidSnapshot, match="digest differs"):
        await contents.restore(Hasty(), archive, replace(written, digest=bytes(32)))
    assert len(seen) == min(wanted, 4)
