"""`Source`, the client that reads an etcd for an import. It never writes.

It speaks gRPC, because etcd's JSON gateway may be off, and does not take a client certificate for a user.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from typing import Any, Final, NamedTuple, Self
from urllib.parse import urlsplit

from mosaik.errors import (
    ConfigError,
    DialError,
    FrameTooLarge,
    InvalidRequest,
    PermissionDenied,
    Rejected,
)
from mosaik.machines.key_value import Item, key_from_bytes
from mosaik.machines.key_value.requests import ImportedLease

try:
    import grpc

    from mosaik.etcd.messages import METHODS, Message, Method
except ImportError as error:
    raise ConfigError(
        f"an import needs {error.name}; to add it: pip install 'mosaik-raft[etcd]'"
    ) from error

#: etcd limits a page by its keys, so their number is adapted to give about this many bytes.
_PAGE_BYTES: Final = 4 << 20
_MAX_PAGE_KEYS: Final = 4096
_MAX_REPLY_BYTES: Final = 32 << 20
#: Seconds to wait for one reply.
_TIMEOUT: Final = 30.0
#: etcd has no common status code for these.
_DENIALS: Final = ("permission denied", "user name is empty", "authentication failed", "auth token")


class Login(NamedTuple):
    """The credentials with which to connect to the etcd that is being imported.

    ``authority``, ``certificate`` and ``key`` are the CA's certificate, the client's certificate and its
    private key, as PEM. ``user`` and ``password`` are those of an etcd user.
    """

    authority: bytes | None = None
    certificate: bytes | None = None
    key: bytes | None = None
    user: str = ""
    password: str = ""


def _open_channel(url: str, login: Login) -> grpc.aio.Channel:
    has_certificates = bool(login.authority or login.certificate)
    scheme = "https" if has_certificates else "http"
    # The URL is not quoted, since it may hold a password.
    invalid = ConfigError("name one member of etcd, as http://HOST:PORT or https://HOST:PORT")
    try:
        parts = urlsplit(url if "://" in url else f"{scheme}://{url}")
        address = parts.netloc if parts.port else f"{parts.netloc}:2379"
    except ValueError:
        raise invalid from None
    if parts.scheme not in ("http", "https") or not parts.hostname or "@" in url or "," in url:
        raise invalid
    options = [("grpc.max_receive_message_length", _MAX_REPLY_BYTES), ("grpc.enable_http_proxy", 0)]
    if parts.scheme == "https":
        tls = grpc.ssl_channel_credentials(login.authority, login.key, login.certificate)
        return grpc.aio.secure_channel(address, tls, options)
    if has_certificates:
        raise ConfigError(f"certificates need TLS; use https://{address}")
    return grpc.aio.insecure_channel(address, options)


def _changed(how: str) -> Rejected:
    return InvalidRequest(
        f"the source has changed during the import: {how}. Stop its writers and repeat the import. "
        "A lease that expires and deletes keys is a change too"
    )


def _item_of(kv: Message) -> Item:
    key = key_from_bytes(kv.key)
    return Item(key, kv.value, kv.mod_revision, kv.lease, kv.create_revision, kv.version)


class Source:
    """A connection to the etcd that is being imported. Use it in ``async with``.

    Entering the block records etcd's `revision`, `key_count` and `lease_ids`. Every later read of keys is
    linearizable, and raises `Rejected` if etcd's revision has changed since then.
    """

    def __init__(self, url: str, login: Login) -> None:
        self._url: Final = url
        self._login: Final = login
        self._channel: Final = _open_channel(url, login)
        self._metadata: tuple[tuple[str, str], ...] = ()
        self.revision = self.key_count = 0
        self.lease_ids: list[int] = []

    async def __aenter__(self) -> Self:
        try:
            await self._authenticate()
            reply = await self._call(METHODS["Range"], key=b"\0", range_end=b"\0", count_only=True)
            self.revision, self.key_count = reply.header.revision, reply.count
            self.lease_ids = await self._list_leases()
        except BaseException:
            await self._channel.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._channel.close()

    async def _authenticate(self) -> None:
        if name := self._login.user:
            reply = await self._send(
                METHODS["Authenticate"], (), name=name, password=self._login.password
            )
            self._metadata = (("token", reply.token),) if reply.token else ()

    async def _call(self, method: Method, **fields: Any) -> Message:
        try:
            return await self._send(method, self._metadata, **fields)
        except PermissionDenied:  # The token may have expired.
            await self._authenticate()
            return await self._send(method, self._metadata, **fields)

    async def _send(self, method: Method, metadata: Any, **fields: Any) -> Message:
        call: Any = self._channel.unary_unary(
            method.path, method.request.SerializeToString, method.response.FromString
        )
        try:
            return await call(method.request(**fields), metadata=metadata, timeout=_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            code, details = error.code(), error.details() or ""
        if method is METHODS["Authenticate"] and "authentication is not enabled" in details:
            return method.response()
        failure = f"cannot read etcd at {self._url}: {details}"
        if code is grpc.StatusCode.RESOURCE_EXHAUSTED:
            raise FrameTooLarge(failure)
        if any(denial in details for denial in _DENIALS):
            raise PermissionDenied(f"{failure}. Pass --etcd-user for a user who may read all keys")
        raise DialError(f"{failure}. Check the URL, --etcd-cacert, --etcd-cert and --etcd-key")

    async def _range(self, key: bytes, **fields: Any) -> Message:
        reply = await self._call(METHODS["Range"], key=key, range_end=b"\0", **fields)
        if reply.header.revision != self.revision:
            raise _changed(f"its revision went from {self.revision} to {reply.header.revision}")
        return reply

    async def _list_leases(self) -> list[int]:
        return sorted(lease.ID for lease in (await self._call(METHODS["LeaseLeases"])).leases)

    async def pages(self) -> AsyncGenerator[list[Item]]:
        """Yield all items in the order of their keys."""
        start, limit = b"\0", 16
        while True:
            try:
                reply = await self._range(start, limit=limit)
            except FrameTooLarge:
                if limit > 1:
                    limit = 1
                    continue
                key = (await self._range(start, limit=1, keys_only=True)).kvs[0].key
                raise FrameTooLarge(f"{key[:100]!r} is too large; delete or shorten it") from None
            yield [*map(_item_of, reply.kvs)]
            if not reply.more:
                return
            start = reply.kvs[-1].key + b"\0"
            limit = min(limit * _PAGE_BYTES // reply.ByteSize() + 1, limit * 4, _MAX_PAGE_KEYS)

    async def leases(self, ids: Sequence[int]) -> tuple[ImportedLease, ...]:
        """Return the leases with these ids that still exist in the source etcd."""
        calls = (self._call(METHODS["LeaseTimeToLive"], ID=id) for id in ids)
        # etcd rounds the remaining seconds down, and a lease must never end early.
        return tuple(
            ImportedLease(
                it.ID, float(it.grantedTTL), float(min(max(it.TTL + 1, 0), it.grantedTTL))
            )
            for it in await asyncio.gather(*calls)
            if it.grantedTTL
        )

    async def require_unchanged(self) -> None:
        """Raise `Rejected` if the source etcd has changed a key or granted a lease since it was opened.

        Leases are listed separately, because granting one does not change etcd's revision.
        """
        await self._range(b"\0", count_only=True)
        if granted := set(await self._list_leases()).difference(self.lease_ids):
            raise _changed(f"it has granted lease {min(granted):x}")
