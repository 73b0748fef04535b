"""What the S3 snapshot store sends, and how it reports a refusal, against a scripted server."""

import asyncio
import os
from contextlib import closing

import pytest

from mosaik.errors import SnapshotUnavailable
from mosaik.storage.snapshots import open_snapshot_store, s3
from tests.storage.snapshots.s3_server import KEY_ID, s3_url
from tests.storage.snapshots.support import collect, stream

pytest.importorskip("obstore")
pytestmark = pytest.mark.real_time


class Server:
    """Records the head of each request without a body, and gives all the same answer."""

    def __init__(self):
        self.requests = []
        self.status, self.body = 200, "<ListBucketResult></ListBucketResult>"
        self.endpoint = ""

    async def answer(self, reader, writer):
        with closing(writer):
            self.requests.append((await reader.readuntil(b"\r\n\r\n")).decode())
            head = f"HTTP/1.0 {self.status} Status\r\nContent-Length: {len(self.body)}"
            writer.write(f"{head}\r\n\r\n{self.body}".encode())

    def open(self, options=""):
        return open_snapshot_store(s3_url(self.endpoint, "bucket/shop") + options, data_dir=None)


@pytest.fixture
async def server(monkeypatch):
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "application-key")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "application-secret")
    monkeypatch.setenv("AWS_SESSION_TOKEN", "application-token")
    server = Server()
    async with await asyncio.start_server(server.answer, "127.0.0.1", 0) as listener:
        server.endpoint = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        yield server


async def test_https_endpoint_of_a_plain_server_is_named(server):
    async def refuse(reader, writer):
        with closing(writer):
            await reader.read(1 << 16)
            writer.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as listener:
        server.endpoint = f"https://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        with pytest.raises(SnapshotUnavailable, match="does not answer with TLS"):
            await server.open().names("")


async def test_url_overrides_the_environment(server, monkeypatch):
    for name in ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"):
        monkeypatch.setenv(name, f"{server.endpoint}/other")
    for name in ("AWS_REGION", "AWS_DEFAULT_REGION", "AWS_BUCKET"):
        monkeypatch.setenv(name, "other")
    for name in ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "AWS_SKIP_SIGNATURE"):
        monkeypatch.setenv(name, "true")
    await server.open("&region=eu-west-1").names("")
    (request,) = server.requests
    assert request.startswith("GET /bucket?")
    assert f"Credential={KEY_ID}/" in request
    assert "/eu-west-1/s3/" in request
    assert "x-amz-security-token" not in request


async def test_key_of_the_environment_keeps_its_session_token(server):
    await open_snapshot_store(f"s3://bucket?endpoint={server.endpoint}", data_dir=None).names("")
    assert "Credential=application-key/" in server.requests[0]
    assert "x-amz-security-token: application-token" in server.requests[0]


async def test_endpoint_that_names_the_bucket_may_be_virtual_hosted(server, monkeypatch):
    monkeypatch.setenv("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true")
    await open_snapshot_store(s3_url(server.endpoint, "127/shop"), data_dir=None).delete("old")
    assert server.requests[0].startswith("DELETE /shop/old ")


async def test_plain_http_endpoint_of_the_environment_is_refused(server, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", server.endpoint)
    monkeypatch.setenv("AWS_ALLOW_HTTP", "true")
    with pytest.raises(SnapshotUnavailable, match="http:// endpoint must be in the URL"):
        await open_snapshot_store("s3://id:secret@bucket", data_dir=None).names("")
    assert server.requests == []


async def test_delete_needs_no_bulk_call(server):
    await server.open().delete("old")
    (request,) = server.requests
    assert request.startswith("DELETE /bucket/shop/old ")


@pytest.mark.parametrize(
    ("status", "code", "message"),
    [
        (301, "PermanentRedirect", r"redirect\. Give the bucket's region"),
        (400, "AuthorizationHeaderMalformed", "Give the bucket's region"),
        (403, "AccessDenied", "403 AccessDenied.*permission"),
    ],
)
async def test_refusal_names_its_cause_and_remedy(server, status, code, message):
    server.status, server.body = status, f"<Error><Code>{code}</Code></Error>"
    store = server.open()
    for call in (store.names, store.delete, lambda name: collect(store.get(name))):
        with pytest.raises(SnapshotUnavailable, match=message):
            await call("old")


@pytest.mark.parametrize(
    ("key", "quoted"),
    [("shop//", '"shop//"'), ("shop/../", '"shop/../"'), ("shop/a\nb/", r'"shop/a\nb/"')],
)
async def test_listing_names_the_key_that_stops_it(server, key, quoted):
    entry = f"<CommonPrefixes><Prefix>{key}</Prefix></CommonPrefixes>"
    server.body = f"<ListBucketResult>{entry}</ListBucketResult>"
    with pytest.raises(SnapshotUnavailable, match="Rename or delete") as caught:
        await server.open().names("")
    assert quoted in str(caught.value)


async def test_child_of_a_process_that_used_s3_is_refused(server, monkeypatch):
    inherited = server.open()
    await inherited.names("")
    assert s3._client_pids == {os.getpid()}
    monkeypatch.setattr(s3, "_client_pids", {os.getppid()})  # This is what a child inherits.
    with pytest.raises(SnapshotUnavailable, match="forked"):
        server.open()
    for call in (inherited.names(""), inherited.put("a", stream(bytes(1 << 20)))):
        with pytest.raises(SnapshotUnavailable, match="forked"):
            await call
    assert len(server.requests) == 1
