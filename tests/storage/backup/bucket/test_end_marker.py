"""The end marker tells a complete listing from one that ended early, and from one that proves nothing."""

import asyncio
from collections.abc import AsyncGenerator
from importlib.util import find_spec

import pytest

from mosaik.storage.backup.bucket.bucket import Bucket, open_bucket
from mosaik.storage.backup.bucket.end_marker import END_MARKER, ListingEnd
from mosaik.storage.snapshots.contract import ReadUnanswered, is_valid_name
from mosaik.storage.snapshots.memory import MemorySnapshotStore


def test_marker_is_a_valid_name_that_sorts_after_every_object() -> None:
    assert is_valid_name(END_MARKER)
    assert max(END_MARKER, "f" * 16) == END_MARKER


async def test_marker_that_is_stored_during_a_listing_is_no_early_end() -> None:
    class MarkedMeanwhile(MemorySnapshotStore):
        def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
            self._objects[END_MARKER] = []
            return super().get(name, offset)

    assert (await Bucket(MarkedMeanwhile()).list_with_end()).end is ListingEnd.VERIFIED


@pytest.mark.real_time
@pytest.mark.skipif(find_spec("obstore") is None, reason="obstore is not installed")
@pytest.mark.parametrize("status", [404, 403, 400])
async def test_marker_is_missing_only_if_the_s3_server_says_so(status: int) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        is_listing = b"list-type" in await reader.readuntil(b"\r\n\r\n")
        code, body = (200, "<ListBucketResult></ListBucketResult>") if is_listing else (status, "")
        head = f"HTTP/1.1 {code} X\r\nConnection: close\r\nContent-Length: {len(body)}"
        writer.write(f"{head}\r\n\r\n{body}".encode())
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        bucket = open_bucket(f"s3://key:secret@bucket?endpoint=http://127.0.0.1:{port}")
        if status == 400:
            with pytest.raises(ReadUnanswered):
                await bucket.list_with_end()
        else:
            assert (await bucket.list_with_end()).end is ListingEnd.UNMARKED
