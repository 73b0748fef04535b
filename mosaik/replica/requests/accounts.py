"""The limit ``max_pending_bytes`` on the memory of unfinished commands, and whose commands count against it.

Theory of operation
-------------------
The application, the clients, their renewals of leases and the etcd port each have an account, so that none of
them can use up the room of the others. The library's own commands limit themselves.

**Remote callers** are refused with `Offline` while their account is full, and retry. One that has no command
waiting may fill it twice, so that the floods of other clients do not shut it out.

**The application is refused only what it does not await.** A caller that awaits its call holds the command
in any case, and makes no further call meanwhile, so a refusal would save nothing. At the time of a call it is
not known whether the caller will await it. So once the backlog is large, each task is trusted with *one*
unfinished call, which is never refused and does not count. Its further calls do count. A blocked thread is
trusted like a task.

A task may end or be cancelled before its call has finished. That call counts from then on. Tasks that each
make one call and end would still never be refused. So when such calls have overdrawn the limit by an eighth,
no task is trusted until the account has room again.
"""

import asyncio
from typing import Any, Final
from weakref import ref

from mosaik.errors import Offline
from mosaik.replica.calls.results import is_blocking_call
from mosaik.replica.requests.footprint import Footprint
from mosaik.replica.requests.request import Account, Request

#: The bytes of memory of a remote command besides its encoding, and for each byte of the encoding.
_REMOTE_COMMAND_BYTES: Final = 400
_REMOTE_RATIO: Final = 2.5
#: The fraction of the limit by which abandoned calls may exceed it.
_OVERDRAFT: Final = 1 / 8


class Accounts:
    """Decides whether there is memory for another command. ``limit`` is in bytes, for each account."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.clients: Final = Account()
        self.renewals: Final = Account()
        self.etcd: Final = Account()
        self.library: Final = Account()
        #: The calls that the application is trusted to await, and the tasks that made them.
        self._awaited: Final = Account()
        self._trusted: Final[set[object]] = set()
        #: The bytes of memory of the calls that were abandoned since the account last had room.
        self._overdraft = 0
        self._footprint: Final = Footprint()

    def admit_remote(self, account: Account, *, is_waiting: bool) -> None:
        """Raise `Offline` if a remote caller's account is full. ``is_waiting``: it has commands queued."""
        memory = _REMOTE_RATIO * account.size + _REMOTE_COMMAND_BYTES * account.count
        if memory >= (self.limit if is_waiting else 2 * self.limit):
            raise Offline(
                f"not applied: the member is overloaded. {account.count} commands of clients are waiting "
                f"there, and max_pending_bytes is {self.limit / 2**20:g} MiB. Retrying is safe"
            )

    def admit(self, request: Request, count: int, size: int, requests: int, cause: str) -> None:
        """Raise `Offline` if the application has no room for ``request``.

        ``count`` and ``size`` are those of all unfinished commands of this node, and ``requests`` is the
        number of the application's requests. ``cause`` says why they wait, if that is known. The new
        request's own size does not count, so a command or batch of any size is accepted.
        """
        if not count:
            self._footprint.restart(request)
            return
        for other in (self.clients, self.renewals, self.etcd, self.library, self._awaited):
            count, size = count - other.count, size - other.size
        requests = max(requests - len(self._trusted), 0)
        memory = self._footprint.estimate(max(count, 0), max(size, 0), requests)
        has_room = memory < self.limit
        if has_room:
            self._overdraft = 0
        if 2 * (memory + self._awaited.size) >= self.limit and self._trust(request):
            request.is_open &= has_room  # The calls that join a request are not checked.
        elif has_room:
            self._footprint.latest = ref(request)
        else:
            raise Offline(
                f"this call was not applied: {count} earlier commands are waiting on this node"
                f"{cause and f' ({cause})'}, and they go on, so repeat only this call. They take about "
                f"{memory / 2**20:.0f} MiB of memory, and max_pending_bytes is {self.limit / 2**20:g} MiB. "
                "Await earlier calls before making more, for example in portions of a hundred, or pass the "
                "commands to execute_each, which paces itself",
                request.commands,
            )

    def _trust(self, request: Request) -> bool:
        """Leave a request out of the account while its caller is presumed to await it, if it may be."""
        call, task = request.futures[0], asyncio.current_task()
        caller = call if task is None and is_blocking_call.get() else task
        if caller is None or caller in self._trusted or self._overdraft >= _OVERDRAFT * self.limit:
            return False
        count, size = len(request.payloads), request.size
        ends: list[asyncio.Future[Any]] = [call] if task is None else [call, task]

        def on_end(_: object) -> None:
            if not ends:
                return
            while ends:
                ends.pop().remove_done_callback(on_end)
            self._trusted.remove(caller)
            self._awaited.add(-count, -size)
            if call.cancelled() or not call.done():
                self._overdraft += self._footprint.convert(count, size, 1)

        self._trusted.add(caller)
        self._awaited.add(count, size)
        for each in ends:
            each.add_done_callback(on_end)
        return True
