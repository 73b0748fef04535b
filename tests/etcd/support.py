"""Members with a front in this process, and a gRPC client that can misbehave."""

import asyncio
import ssl
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from typing import Any
from urllib.parse import unquote

import httpx
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import StreamClosedError

from mosaik import ConsensusConfig, Credential
from mosaik.config import Config
from mosaik.etcd.messages import HEALTH_CHECK, HEALTH_WATCH, METHODS, Message
from mosaik.etcd.server import EtcdServer
from mosaik.machines import KeyValue
from mosaik.primitives.access import Access
from mosaik.transport.address import HostPort
from tests.support.members import Member, Members, Settings
from tests.support.probes import requests_of

_METHODS = {**METHODS, "HealthCheck": HEALTH_CHECK, "HealthWatch": HEALTH_WATCH}
_CONSENSUS = ConsensusConfig(
    heartbeat_interval=0.05,
    election_timeout=1.0,
    election_timeout_jitter=0.2,
    bootstrap_delay=0.05,
    bootstrap_expect=1,
)


class Failed(Exception):
    """A call has ended with a status other than OK. Its text is the code and the message."""


class Stream:
    """One call. Its window reopens only while ``is_reading``."""

    def __init__(self, client: GrpcClient, id: int, method: str) -> None:
        self.client, self.id, self._method = client, id, _METHODS.get(method, METHODS["Range"])
        self.replies: asyncio.Queue[bytearray | Failed] = asyncio.Queue()
        self.is_reading = True
        self.unacknowledged = 0
        self._buffer = bytearray()

    async def send(self, **fields: Any) -> None:
        data = self._method.request(**fields).SerializeToString()
        await self.send_bytes(b"\0" + len(data).to_bytes(4) + data)

    async def send_bytes(self, data: bytes) -> None:
        h2 = self.client.h2
        while data:
            size = min(h2.local_flow_control_window(self.id), 16384)
            if size:
                h2.send_data(self.id, data[:size])
                self.client.flush()
                data = data[size:]
            else:
                await asyncio.sleep(0.001)

    async def receive(self) -> Message:
        reply = await asyncio.wait_for(self.replies.get(), 30)
        if isinstance(reply, Failed):
            raise reply
        return self._method.response.FromString(bytes(reply[5:]))

    def resume(self) -> None:
        self.is_reading = True
        self.on_data(b"")
        self.client.flush()

    def end(self) -> None:
        with suppress(StreamClosedError):  # The server may have refused a large request already.
            self.client.h2.end_stream(self.id)
        self.client.flush()

    def cancel(self) -> None:
        self.client.h2.reset_stream(self.id)
        self.client.flush()

    def on_data(self, data: bytes) -> None:
        self._buffer += data
        self.unacknowledged += len(data)
        if self.is_reading:
            self.client.h2.acknowledge_received_data(self.unacknowledged, self.id)
            self.unacknowledged = 0
        while len(self._buffer) >= (end := 5 + int.from_bytes(self._buffer[1:5])):
            reply, self._buffer = self._buffer, self._buffer[end:]
            del reply[end:]
            self.replies.put_nowait(reply)


class GrpcClient:
    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self.h2 = H2Connection(H2Configuration(header_encoding="utf-8"))
        self._writer = writer
        #: Sent with every further call.
        self.metadata: dict[str, str] = {}
        self._streams: dict[int, Stream] = {}
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(1 << 30)

    def flush(self) -> None:
        self._writer.write(self.h2.data_to_send())

    def open(self, method: str, **headers: str) -> Stream:
        headers = self.metadata | headers
        id = self.h2.get_next_available_stream_id()
        path = _METHODS[method].path if method in _METHODS else method
        pseudo = {":method": "POST", ":scheme": "http", ":authority": "localhost", ":path": path}
        self.h2.send_headers(id, {**pseudo, "content-type": "application/grpc", **headers}.items())
        self.flush()
        self._streams[id] = Stream(self, id, method)
        return self._streams[id]

    async def call(self, method: str, /, **fields: Any) -> Message:
        stream = self.open(method)
        await stream.send(**fields)
        stream.end()
        return await stream.receive()

    async def log_in(self, credential: Credential) -> str:
        reply = await self.call("Authenticate", name=credential.name, password=credential.reveal())
        self.metadata["token"] = reply.token
        return self.metadata["token"]

    async def watch(self, **fields: Any) -> Stream:
        stream = self.open("Watch")
        await stream.send(create_request=fields)
        assert (await stream.receive()).created
        return stream

    async def read(self, reader: asyncio.StreamReader) -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                for event in self.h2.receive_data(data):
                    self._on_event(event)
                self.flush()
        for stream in self._streams.values():
            stream.replies.put_nowait(Failed("the connection was closed"))

    def _on_event(self, event: events.Event) -> None:
        if isinstance(event, events.DataReceived):
            self._streams[event.stream_id].on_data(event.data)
        elif isinstance(event, events.ResponseReceived | events.TrailersReceived):
            headers: dict[Any, Any] = dict(event.headers)
            if "grpc-status" in headers:
                text = f"{headers['grpc-status']} {unquote(headers.get('grpc-message', ''))}"
                self._streams[event.stream_id].replies.put_nowait(Failed(text))
        elif isinstance(event, events.StreamReset):
            self._streams[event.stream_id].replies.put_nowait(Failed(f"reset {event.error_code}"))


@asynccontextmanager
async def connect(address: str, tls: ssl.SSLContext | None = None) -> AsyncGenerator[GrpcClient]:
    reader, writer = await asyncio.open_connection(*HostPort.parse(address), ssl=tls)
    client = GrpcClient(writer)
    reading = asyncio.create_task(client.read(reader))
    try:
        yield client
    finally:
        writer.transport.abort()
        await reading


def gateway(address: str) -> httpx.AsyncClient:
    return httpx.AsyncClient(
        base_url=f"http://{address}", trust_env=False, verify=False, timeout=30
    )


def with_front(*, allow_admin: bool = True, **etcd: Any) -> Settings:
    """Return the settings of a durable sole voter whose ``[etcd]`` section has these values."""
    arguments = {f"etcd.{name}": value for name, value in etcd.items()}
    config = Config.load(environ={}, arguments=arguments | {"clients.allow_admin": allow_admin})
    network = {"name": "front", "etcd": "127.0.0.1:0", "config": config}
    return Settings(network=network, memory_links=True, machine=KeyValue, consensus=_CONSENSUS)


async def form_voters(members: Members, count: int, settings: Settings) -> None:
    """Form a group of several members `with_front`, and wait until each of them votes."""
    consensus = _CONSENSUS._replace(bootstrap_expect=count)
    await members.form(count, settings, consensus=consensus)
    await asyncio.gather(*(group.when().voter() for group in members.groups))


def etcd_address(member: Member) -> str:
    return member.network.etcd_address or ""


def server_of(member: Member) -> EtcdServer:
    server = member.network._started().etcd
    assert server is not None
    return server


DENIED = "^7 etcdserver: permission denied"


async def revoke(member: Member, name: str) -> None:
    await requests_of(member.group).change_access(Access(revoked=frozenset([name])))
