"""`Operator`, the handle with which a process inspects and administers a running group."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self, TypeVar

import msgspec

from mosaik._util.validation import Seconds, seconds
from mosaik.client.connection import Credentials
from mosaik.client.settings import check_addresses, load_secret, read_settings, require_instance
from mosaik.config import Config
from mosaik.errors import (
    CodecError,
    ConfigError,
    DialError,
    GroupTerminated,
    LinkClosed,
    Offline,
    OutcomeUnknown,
    UnknownMember,
)
from mosaik.groups.clients.operator_wire import (
    KEEP_ALIVE_INTERVAL,
    GetStatus,
    Operation,
    OperatorRequest,
    Reconfigure,
    RemoveMember,
    TakeSnapshot,
    TransferLeader,
    Upgrade,
    reply_codec,
    request_codec,
)
from mosaik.groups.clients.outcomes import OutcomeCodec
from mosaik.groups.key import GroupKey
from mosaik.groups.status import GroupReport, SnapshotReport
from mosaik.operator.search import Contact, MemberSearch
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import SecretKey
from mosaik.primitives.ticket import Ticket
from mosaik.transport.contract import Transport
from mosaik.transport.tls import TlsTransport

if TYPE_CHECKING:
    from mosaik.tickets.validator import TicketValidator


T = TypeVar("T")

#: Seconds between two attempts of a change while the group has no leader.
_RETRY_DELAY: Final = 0.25
#: The largest integer that MessagePack encodes.
_MAX_INTEGER: Final = 2**63 - 1


class Operator:
    """The administration of a running group. It needs the group key, but not the state machine's code.

    Use it in ``async with``, or call `close`. Each call opens a new connection, to the leader if it
    can. Members are named by a `PeerId`, a unique prefix of one in hex, or an address that they advertise.

    Besides the errors that they list, the methods raise:

    * `DialError`: no member could be reached. `WrongKey` or `InvalidTicket`: the members refused.
    * `ConfigError`: several groups have the key, or a prefix or an address names several members.
    * `UnknownMember`: no member has that id or address.
    * `AdminDisabled`: the member sets ``[clients] allow_admin = false``.
    * `Offline`: the group had no leader within the timeout. Nothing was changed.
    * `OutcomeUnknown`: the change was requested but not confirmed. Check `status` before repeating it.

    Args:
        name: The name or id of the members' network.
        bootstrap: The `host:port` addresses of some members.
        key: The group key.
        group: The group's id, or a prefix of it in hex. Needed only if several groups have the key.
        timeout: How long to wait for a leader, and for a silent member, in seconds or as a
            ``timedelta``. A member that reports progress may take longer.
        identity: The operator's key or key file, as for `Client`.
        tickets: The tickets to present, as for `Client`.
        validators: The validators that a member's tickets must satisfy.
        transport: Creates the transport, as for `Network`. Defaults to TLS over TCP.

    Raises:
        ConfigError: An argument is invalid. Or the key file cannot be used.
    """

    def __init__(
        self,
        name: str | Digest,
        *,
        bootstrap: Iterable[str],
        key: GroupKey,
        group: Digest | str = "",
        timeout: Seconds = 10.0,
        identity: SecretKey | str | os.PathLike[str] | None = None,
        tickets: Sequence[Ticket] | Callable[[], Sequence[Ticket]] = (),
        validators: Sequence[TicketValidator] = (),
        transport: Callable[[SecretKey, Digest], Transport] | None = None,
    ) -> None:
        if not name:
            raise ConfigError("the network has no name; pass the members' network name")
        require_instance("key", key, GroupKey, "GroupKey.from_file(path)")
        self._bootstrap = check_addresses(bootstrap, is_tcp=transport is None)
        self._group = group.hex() if isinstance(group, bytes) else group.lower()
        self._timeout = seconds("timeout", timeout, least=0.001)
        self._credentials = Credentials(
            network=name if isinstance(name, Digest) else Digest(name),
            secret=load_secret(identity),
            key=key,
            machine=None,
            tickets=tickets if callable(tickets) else lambda: tickets,
            validators=tuple(validators),
        )
        self._make_transport = transport or TlsTransport
        self._running: tuple[Transport, MemberSearch] | None = None
        self._is_closed = False

    @classmethod
    def from_config(
        cls, path: str | os.PathLike[str] | None = None, *, group: Digest | str = ""
    ) -> Self:
        """Create an operator from a configuration file and the environment, as `Client.from_config` does.

        Args:
            path: The TOML file. A member's file works. Defaults to the file that `MOSAIK_CONFIG` names.
            group: See `Operator`.
        """
        return cls(**read_settings(Config.load(path)), group=group)

    async def status(self) -> GroupReport:
        """Return the leader's report, or another member's if no leader answers. It needs no quorum.

        If a member has just stopped answering, this takes about two seconds to confirm that.
        """
        return await self._send(await self._search().find(), GetStatus(), GroupReport)

    async def remove(self, member: PeerId | str) -> PeerId:
        """Remove a member that has stopped, and return its id.

        Its data is not deleted. If it is started again, it joins as a learner.

        Raises:
            GroupError: The member is still running, or the others would have no quorum without it.
        """
        peer = await self.resolve(member)
        await self._change(RemoveMember(peer), type(None))
        return peer

    async def transfer_leadership(self, member: PeerId | str | None = None) -> PeerId:
        """Make a voter the leader, and return its id. If it already leads, nothing changes.

        Args:
            member: The new leader. By default, the leader picks the most up-to-date other voter.

        Raises:
            GroupError: The member is a learner or unreachable, or did not take over.
            DialError: This process cannot reach the leader.
        """
        peer = None if member is None else await self.resolve(member)
        return PeerId.from_bytes(await self._change(TransferLeader(peer), bytes))

    async def snapshot(self, member: PeerId | str) -> SnapshotReport:
        """Take a snapshot on one member. It needs no quorum. See `Group.snapshot` for the errors.

        Raises:
            DialError: This process cannot reach the member.
        """
        peer = await self.resolve(member)
        contact = await self._search().find(peer, is_required=True)
        if contact.link.remote != peer:
            contact.link.close()
            raise _unreachable(f"the member {peer.short}")
        return await self._send(contact, TakeSnapshot(), SnapshotReport)

    async def upgrade(self) -> int:
        """Put the newest machine version that every member runs in force, and return it.

        Raises:
            VersionNotInForce: Some members run older code or are not connected; see `Group.upgrade`.
        """
        return await self._change(Upgrade(), int)

    async def reconfigure(self, **changes: float) -> dict[str, int | float]:
        """Change settings on every member, and return all that are in force.

        Args:
            **changes: The arguments of `Group.reconfigure`, with durations in seconds.

        Raises:
            ConfigError: A name is unknown, or the resulting values are invalid.
        """
        for name, value in changes.items():
            if type(value) not in (int, float) or not abs(value) <= _MAX_INTEGER:
                raise ConfigError(f"{name} must be a finite number, not {value!r:.100}")
        return await self._change(Reconfigure(changes), dict[str, int | float])

    async def resolve(self, member: PeerId | str) -> PeerId:
        """Return the id of the member that has an id, a prefix of an id, or an address."""
        text = member.hex() if isinstance(member, bytes) else member
        members = (await self.status()).members
        matching = [
            each.peer
            for each in members
            if text and (each.peer.startswith(text.lower()) or text in each.addresses)
        ]
        if not matching:
            known = ", ".join(each.peer[:10] for each in members) or "none"
            raise UnknownMember(
                f"no member has the id or address {text!r}; the members are {known}"
            )
        if len(matching) > 1:
            named = ", ".join(peer[:10] for peer in matching)
            raise ConfigError(f"{text!r} matches several members; choose one of {named}")
        return PeerId.from_bytes(bytes.fromhex(matching[0]))

    async def _change(self, operation: Operation, result: type[T]) -> T:
        """Send a request that needs a leader, waiting for an election if necessary."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout
        # Followers forward the other changes.
        needs_leader = isinstance(operation, TransferLeader)
        while True:
            contact = await self._search().find(is_required=needs_leader)
            leader = contact.group.leader
            if needs_leader and not contact.is_leader and leader is not None:
                contact.link.close()
                if loop.time() >= deadline:
                    raise _unreachable(f"the leader {leader.short}")
            else:
                try:
                    return await self._send(contact, operation, result)
                except Offline:
                    if loop.time() >= deadline:
                        raise
            await asyncio.sleep(_RETRY_DELAY)  # Poll, because no link is kept open.

    async def _send(self, contact: Contact, operation: Operation, result: type[T]) -> T:
        """Send a request, wait for its answer, and close the link."""
        link = contact.link
        try:
            link.send(request_codec.encode(OperatorRequest(contact.group.id, operation)))
            while not (frame := await link.receive(self._timeout + KEEP_ALIVE_INTERVAL)):
                pass
        except (LinkClosed, TimeoutError) as error:
            lost = f"{contact.address} stopped answering ({str(error) or 'timeout'})"
            if isinstance(operation, GetStatus):
                raise DialError(f"{lost}; repeat the command") from None
            raise OutcomeUnknown(
                f"{lost}, so the change may or may not have been made; check `mosaik status`"
            ) from None
        finally:
            link.close()
        answer = reply_codec.decode(frame)
        if answer.is_error:
            raise OutcomeCodec.decode_error(answer.data)
        try:
            return msgspec.msgpack.decode(answer.data, type=result)
        except msgspec.MsgspecError as error:
            raise CodecError(
                f"cannot decode the answer of {contact.address}: {error}; use its version of mosaik"
            ) from error

    def _search(self) -> MemberSearch:
        if self._is_closed:
            raise GroupTerminated("the operator is closed; create a new one")
        if self._running is None:
            credentials = self._credentials
            transport = self._make_transport(credentials.secret, credentials.network)
            search = MemberSearch(transport, credentials, self._bootstrap, self._group)
            self._running = (transport, search)
        return self._running[1]

    async def close(self) -> None:
        """Close the connections. A second call does nothing."""
        running, self._running, self._is_closed = self._running, None, True
        if running is not None:
            await running[0].close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()


def _unreachable(member: str) -> DialError:
    return DialError(
        f"{member} cannot be reached from here; check that it is running a release of mosaik that has "
        "this command, and add its address to the bootstrap addresses"
    )
