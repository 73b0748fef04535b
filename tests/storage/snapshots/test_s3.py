"""The S3 snapshot store, against a real server."""

import asyncio
import random
import socket
import traceback
from base64 import b64encode
from collections.abc import AsyncGenerator, Iterator
from contextlib import closing, suppress
from hashlib import sha256
from pathlib import Path

import pytest

from mosaik.errors import InvalidSnapshot, SnapshotUnavailable, StorageFull
from mosaik.storage.snapshots import SnapshotStore, open_snapshot_store
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.testing import free_ports
from mosaik.testing.storage import SnapshotStoreConformance
from tests.storage.snapshots.s3_server import KEY_ID, s3_url, serve_s3
from tests.storage.snapshots.support import GROUP, LAST, METADATA, PEER, collect, stream

pytest.importorskip("obstore")


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    root = tmp_path_factory.mktemp("s3")
    (root / "bucket").mkdir()
    with serve_s3(root) as address:
        yield address


@pytest.mark.slow
class TestS3Store(SnapshotStoreConformance):
    @pytest.fixture(autouse=True)
    def use_server(self, endpoint: str) -> None:
        self.endpoint = endpoint

    def open_store(self, directory: Path) -> SnapshotStore:
        return open_snapshot_store(s3_url(self.endpoint, f"bucket/{directory.name}"), data_dir=None)


async def test_nodes_share_a_bucket(endpoint: str) -> None:
    store = open_snapshot_store(s3_url(endpoint, "bucket/shared/by/two"), data_dir=None)
    one, other = (SnapshotArchive(store, group=GROUP, peer=peer) for peer in (PEER, b"q" * 32))
    chunks = [b"small", random.Random(0).randbytes(9 << 20)]
    ref = await one.write(LAST, METADATA, stream(*chunks))
    copy = await other.write_raw(ref, one.read_raw(ref))
    await one.retain([])
    assert (await one.list(), await other.list()) == ([], [copy])
    assert await collect(other.read(copy)) == chunks


@pytest.mark.slow
async def test_archive_finds_replaced_and_expired_object(endpoint: str) -> None:
    store = open_snapshot_store(s3_url(endpoint, "bucket/expiring"), data_dir=None)
    archive = SnapshotArchive(store, group=GROUP, peer=PEER)
    ref = await archive.write(LAST, METADATA, stream(b"state"))
    assert await archive.find_fault(ref) is None
    await store.put(ref.name, stream(b"short"))
    assert isinstance(await archive.find_fault(ref), InvalidSnapshot)
    await store.delete(ref.name)
    assert isinstance(await archive.find_fault(ref), SnapshotUnavailable)


async def failures(url: str) -> list[str]:
    """Return the traceback of each kind of request, all of which must fail."""
    store = open_snapshot_store(url, data_dir=None)
    calls = (
        store.put("a", stream(b"x")),
        store.put("a", stream(*[bytes(8 << 20)] * 5)),
        store.names(""),
        collect(store.get("a")),
    )
    texts: list[str] = []
    for error in await asyncio.gather(*calls, return_exceptions=True):
        assert isinstance(error, SnapshotUnavailable)
        texts.append("".join(traceback.format_exception(error)))
    return texts


async def test_wrong_secret_is_reported_without_credentials(endpoint: str) -> None:
    for text in await failures(s3_url(endpoint, "bucket", secret="hunter2")):
        assert "403" in text
        assert "hunter2" not in text
        assert KEY_ID not in text


async def test_missing_bucket_is_unavailable_rather_than_empty(endpoint: str) -> None:
    store = open_snapshot_store(s3_url(endpoint, "absent"), data_dir=None)
    with pytest.raises(SnapshotUnavailable, match=r"NoSuchBucket|does not exist"):
        await store.names("")


@pytest.mark.slow
async def test_unreachable_server_is_unavailable() -> None:
    (port,) = free_ports(1)
    for text in await failures(s3_url(f"http://127.0.0.1:{port}", "bucket") + "&timeout=1s"):
        assert "Connection refused" in text


async def test_server_error_is_reported_by_its_code_alone() -> None:
    """AWS quotes the request in some errors, with the session token."""
    body = b"<Error><Code>QuotaExceeded</Code><CanonicalRequest>hunter2</CanonicalRequest></Error>"

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 403 Forbidden\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body))
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as server:
        url = s3_url(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", "bucket")
        with pytest.raises(StorageFull, match="403 QuotaExceeded") as caught:
            await open_snapshot_store(url, data_dir=None).put("a", stream())
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.slow
async def test_failure_after_several_parts_publishes_nothing(endpoint: str) -> None:
    async def failing() -> AsyncGenerator[bytes]:
        for _ in range(6):
            yield bytes(8 << 20)
        raise KeyError

    store = open_snapshot_store(s3_url(endpoint, "bucket/failing"), data_dir=None)
    with pytest.raises(KeyError):
        await store.put("a", failing())
    assert await store.names("") == []


@pytest.mark.slow
async def test_silent_server_times_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = s3_url(f"http://127.0.0.1:{server.getsockname()[1]}", "bucket")
        for text in await failures(f"{url}&timeout=50ms"):
            assert "TimedOut" in text


@pytest.mark.slow
@pytest.mark.real_time
async def test_multipart_upload_over_a_slow_link_outlasts_the_timeout(endpoint: str) -> None:
    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                writer.write(data)
                await asyncio.sleep(len(data) / 4e6)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        replies, requests = await asyncio.open_connection("127.0.0.1", endpoint.rpartition(":")[2])
        pumps.append(asyncio.gather(pump(reader, requests), pump(replies, writer)))

    pumps: list[asyncio.Future[tuple[None, None]]] = []
    with closing(await asyncio.start_server(relay, "127.0.0.1", 0)) as server:
        url = s3_url(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", "bucket/slow")
        store = open_snapshot_store(f"{url}&timeout=1s", data_dir=None)
        try:
            await store.put("a", stream(bytes(9 << 20)))
        finally:
            for each in pumps:
                each.cancel()
            await asyncio.gather(*pumps, return_exceptions=True)
    assert await open_snapshot_store(s3_url(endpoint, "bucket/slow"), data_dir=None).names("") == [
        "a"
    ]


@pytest.mark.real_time
async def test_upload_carries_the_checksum_that_object_lock_demands() -> None:
    requests: list[bytes] = []

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            requests.append(await reader.readuntil(b"\r\n\r\nstate"))
            writer.write(b'HTTP/1.0 200 OK\r\nETag: "1"\r\nContent-Length: 0\r\n\r\n')

    async with await asyncio.start_server(answer, "127.0.0.1") as server:
        url = s3_url(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", "bucket")
        await open_snapshot_store(url, data_dir=None).put("name", stream(b"state"))
    assert b"x-amz-checksum-sha256: " + b64encode(sha256(b"state").digest()) in requests[0]
