"""The search for the member that gets an operator's request.

Theory of operation
-------------------
The search dials all bootstrap addresses at once, and then the addresses that the members name. It ends
as soon as the wanted member answers, which is usually the leader. If any member will do, the others get
a moment after the first answer. A member that is cut off is then not mistaken for the whole group.

A key may belong to several groups, and a node need not run them all. The search remembers every group
that matches the operator's choice, and refuses to continue once there are two.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from mosaik.client.connection import Credentials, authenticate
from mosaik.errors import ConfigError, DialCause, DialError, InvalidTicket, MosaikError
from mosaik.groups.clients.operator_wire import (
    OPERATOR_PROTOCOL,
    Greeting,
    HostedGroup,
    greeting_codec,
)
from mosaik.primitives.ids import Digest, PeerId
from mosaik.transport.contract import Link, Transport

UNREACHABLE_REMEDY: Final = (
    "Check that the nodes are running, and the addresses and the network name"
)
#: Seconds after the first answer for which a better member is awaited.
_GRACE: Final = 1.0
#: The most addresses that are learned from members.
_MAX_ADDRESSES: Final = 64


class Contact(NamedTuple):
    """An authenticated link to a member, and that member's view of the group."""

    link: Link
    address: str
    group: HostedGroup

    @property
    def is_leader(self) -> bool:
        """True if the member believes that it is the leader."""
        return self.group.leader == self.link.remote


class MemberSearch:
    """The finder of a group's members. It remembers the addresses that it learns.

    Args:
        transport: Dials the members.
        credentials: What the operator presents and requires.
        bootstrap: The addresses of some members.
        group: A prefix of the group's id in hex. It may be empty if only one group has the key.
    """

    def __init__(
        self, transport: Transport, credentials: Credentials, bootstrap: Sequence[str], group: str
    ) -> None:
        self._transport = transport
        self._credentials = credentials
        self._bootstrap = bootstrap
        self._prefix = group
        self._learned: list[str] = []
        self._groups: dict[Digest, HostedGroup] = {}

    async def find(self, peer: PeerId | None = None, *, is_required: bool = False) -> Contact:
        """Connect to a member, or else to the best other one. The caller closes the link.

        Args:
            peer: The wanted member. None means the leader.
            is_required: Wait for every address before settling for another member.

        Raises:
            DialError: No member answered.
            WrongKey, InvalidTicket: Every member that answered refused the operator.
            ConfigError: The choice of the group matches none, or several.
        """
        loop = asyncio.get_running_loop()
        attempts: dict[str, asyncio.Task[Contact]] = {}
        best: Contact | None = None

        def rank(contact: Contact) -> tuple[bool, bool, int]:
            is_wanted = contact.is_leader if peer is None else contact.link.remote == peer
            return is_wanted, contact.group.leader is not None, len(contact.group.members)

        try:
            deadline: float | None = None
            while True:
                for address in (*self._bootstrap, *self._learned):
                    if address not in attempts:
                        attempts[address] = asyncio.create_task(self._connect(address))
                found = max(_contacts(attempts.values()), key=rank, default=None)
                if found is not None and deadline is None and not is_required:
                    deadline = loop.time() + _GRACE
                pending = [task for task in attempts.values() if not task.done()]
                left = None if deadline is None else deadline - loop.time()
                if not pending or (found and rank(found)[0]) or (left is not None and left <= 0):
                    break
                await asyncio.wait(pending, timeout=left, return_when=asyncio.FIRST_COMPLETED)
            self._require_one_group()
            if found is None:
                raise _failure(attempts.values())
            best = found
            return best
        finally:
            for task in attempts.values():
                task.cancel()
            for contact in _contacts(attempts.values()):
                if contact is not best:
                    contact.link.close()

    async def _connect(self, address: str) -> Contact:
        link, greeting, _ = await authenticate(
            self._transport, address, self._credentials, OPERATOR_PROTOCOL, greeting_codec
        )
        try:
            group = self._select(address, greeting)
        except MosaikError:
            link.close()
            raise
        named = (each for member in group.members for each in member.addresses)
        self._learned = list(dict.fromkeys((*named, *self._learned)))[:_MAX_ADDRESSES]
        return Contact(link, address, group)

    def _select(self, address: str, greeting: Greeting) -> HostedGroup:
        matching = [each for each in greeting.groups if each.id.hex().startswith(self._prefix)]
        if not matching:
            raise ConfigError(
                f"no group at {address} has an id that starts with {self._prefix!r}; choose one of "
                f"{_list_groups(greeting.groups)}"
            )
        self._groups.update({each.id: each for each in matching})
        if not matching[0].is_authorized:
            raise InvalidTicket(
                f"the group {matching[0].id.short} at {address} refused the operator. Present a "
                f"ticket for the peer {self._credentials.secret.peer}; the member's log has the details"
            )
        return matching[0]

    def _require_one_group(self) -> None:
        if len(self._groups) > 1:
            raise ConfigError(
                f"several groups have this key: {_list_groups(self._groups.values())}; select one "
                "with --group ID (group= in Python)"
            )


def _contacts(attempts: Iterable[asyncio.Task[Contact]]) -> list[Contact]:
    done = (task for task in attempts if task.done() and not task.cancelled())
    return [task.result() for task in done if task.exception() is None]


def _failure(attempts: Iterable[asyncio.Task[Contact]]) -> BaseException:
    """Return the error of a search without an answer. A refusal says more than a failed dial."""
    failed: list[DialError] = []
    for outcome in (task.exception() for task in attempts):
        if isinstance(outcome, DialError):
            failed.append(outcome)
        elif outcome is not None:
            return outcome
    # A refused connection says the least, so prefer another cause.
    error = min(failed, key=lambda each: each.cause is DialCause.REFUSED)
    tried = f" (tried {len(failed)} addresses)" if len(failed) > 1 else ""
    return DialError(f"no member is reachable{tried}: {error}. {UNREACHABLE_REMEDY}", error.cause)


def _list_groups(groups: Iterable[HostedGroup]) -> str:
    return ", ".join(f"{each.id.short} ({each.machine or 'needs a ticket'})" for each in groups)
