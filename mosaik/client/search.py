"""The search for a member, for both `Client` and `Operator`.

A search dials the known addresses, a moment apart, and ends with the first member that the caller
accepts. The known addresses are the bootstrap addresses and those that members have named, also
during the search.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final, Generic, Protocol, TypeVar

from mosaik.client.connection import MemberUnavailable
from mosaik.errors import DialCause, DialError, MosaikError
from mosaik.groups.clients.wire import Member
from mosaik.transport.contract import CloseReason, Link

#: The most addresses that are learned from members.
_MAX_ADDRESSES: Final = 64


class _HasLink(Protocol):
    @property
    def link(self) -> Link: ...


C = TypeVar("C", bound=_HasLink)


class MemberSearch(Generic[C]):
    """The addresses of a group's members, and the search among them.

    Args:
        stagger: Seconds after which the next address is dialled although the last has not answered.
    """

    def __init__(
        self, connect: Callable[[str], Awaitable[C]], bootstrap: Sequence[str], stagger: float
    ) -> None:
        #: The address of the last member that failed. It is tried last.
        self.failed = ""
        self._connect = connect
        self._bootstrap = bootstrap
        self._stagger = stagger
        self._learned: list[str] = []

    def learn(self, members: Iterable[Member]) -> None:
        """Add addresses. The older ones stay, because a member that is cut off lists only itself."""
        newest_first = dict.fromkeys((*addresses_of(members), *self._learned))
        self._learned = list(newest_first)[:_MAX_ADDRESSES]

    def addresses(self) -> list[str]:
        """Return the known addresses in the order in which they are dialled."""
        addresses = dict.fromkeys((*self._learned, *self._bootstrap))
        return sorted(addresses, key=lambda address: address == self.failed)

    async def find(
        self,
        accepts: Callable[[C], bool],
        on_error: Callable[[MosaikError], None],
        *,
        among: Sequence[str] | None = None,
        stop: asyncio.Event | None = None,
    ) -> C | None:
        """Return the first accepted connection, or None. The other connections are closed.

        Args:
            among: The addresses to dial instead of the known ones.
        """
        found: list[C] = []

        async def attempt(address: str) -> None:
            try:
                connection = await self._connect(address)
            except MosaikError as error:
                if isinstance(error, MemberUnavailable):
                    self.learn(error.members)
                on_error(error)
                return
            if not found and accepts(connection):
                found.append(connection)
            else:
                connection.link.close(CloseReason.SUCCESS, "the client uses another member")

        stopped = asyncio.create_task((stop or asyncio.Event()).wait())
        attempts: dict[str, asyncio.Task[None]] = {}
        try:
            while not found and not stopped.done():
                known = self.addresses() if among is None else among
                remaining = [address for address in known if address not in attempts]
                if remaining:
                    address = remaining.pop(0)
                    attempts[address] = asyncio.create_task(attempt(address))
                pending = [task for task in attempts.values() if not task.done()]
                if not pending:
                    break
                await asyncio.wait(
                    [*pending, stopped],
                    timeout=self._stagger if remaining else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
        except asyncio.CancelledError:
            for connection in found:
                connection.link.close(CloseReason.SUCCESS, "the client was closed")
            raise
        finally:
            for task in (*attempts.values(), stopped):
                task.cancel()
        return next(iter(found), None)


def addresses_of(members: Iterable[Member]) -> list[str]:
    """Return all addresses of these members."""
    return [address for member in members for address in member.addresses]


def most_specific(errors: Sequence[MosaikError]) -> MosaikError:
    """Return the first refusal, or else one error that lists all failures."""
    failures = [error for error in errors if isinstance(error, DialError)]
    if len(failures) < len(errors):
        return next(error for error in errors if not isinstance(error, DialError))
    causes = {error.cause for error in failures}
    return DialError(
        f"no member is reachable: {'; '.join(map(str, failures))}. Check that the nodes are "
        "running, and the addresses and the network name",
        causes.pop() if len(causes) == 1 else DialCause.OTHER,
    )
