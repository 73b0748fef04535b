"""The limit ``max_pending_bytes`` on the memory of unfinished commands, and whose commands count against it.

Theory of operation
-------------------
The application, the clients, their renewals of leases and the etcd port each have an account, so that none of
them can use up the room of the others. The library's own commands limit themselves.

**Remote callers** are refused with `Offline` while their account is full, and retry. A small call of one that
has no command waiting may fill it twice, so that the floods of other clients do not shut it out.

**The application is refused only what it does not await**; see `mosaik.protocol.calls.trust`. That is tracked
from half the limit on, so that callers who await do not leave the others without room.

**A lasting backlog also pays for the log's cache**, which keeps each recent entry twice. A flood would
otherwise take the limit and that cache besides. A producer whose backlog drains between its portions has the
whole limit.
"""

from typing import Final
from weakref import ref

from mosaik.errors import Offline
from mosaik.protocol.calls.trust import OVERDRAFT, SMALL_CALL, Account, TrustedCalls
from mosaik.replica.requests.footprint import Footprint
from mosaik.replica.requests.submission import Submission

#: The bytes of memory of a remote command besides its encoding, and for each byte of the encoding.
_REMOTE_COMMAND_BYTES: Final = 400
_REMOTE_RATIO: Final = 2.5
#: The most memory of the log's cache, and the largest fraction of the limit that is charged for it.
_CACHE_BYTES: Final = 32 * 1024 * 1024
_CACHE_SHARE: Final = 1 / 2
#: Below this fraction of the limit, a backlog has drained.
_DRAINED: Final = 1 / 8


class EtcdOverloaded(Offline):
    """The account of the etcd port is full. Only the port sees this error, and reports it as etcd does."""


class Accounts:
    """Decides whether there is memory for another command. ``limit`` is in bytes, for each account."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.clients: Final = Account()
        self.renewals: Final = Account()
        self.etcd: Final = Account()
        self.library: Final = Account()
        self._trusted: Final = TrustedCalls()
        self._footprint: Final = Footprint()
        #: The value of ``sent`` in `admit` when the backlog last drained.
        self._sent_before = 0

    def admit_remote(self, account: Account, size: int, *, is_waiting: bool) -> None:
        """Raise `Offline` if a remote caller's account has no room for a submission of ``size`` bytes.

        ``is_waiting`` says that the caller has other commands in the queue.
        """
        memory = _REMOTE_RATIO * account.size + _REMOTE_COMMAND_BYTES * account.count
        if memory >= (self.limit if is_waiting or size > SMALL_CALL else 2 * self.limit):
            error = EtcdOverloaded if account is self.etcd else Offline
            raise error(
                f"not applied: the member is overloaded. {account.count} commands of clients are waiting "
                f"there, and max_pending_bytes is {self.limit / 2**20:g} MiB. Retrying is safe"
            )

    def admit(
        self, submission: Submission, count: int, size: int, requests: int, sent: int, cause: str
    ) -> None:
        """Raise `Offline` if the application has no room for ``submission``.

        ``count`` and ``size`` are those of all unfinished commands of this node, and ``requests`` is the
        number of the application's submissions. ``sent`` is the bytes of all commands that this node has ever
        sent to a leader. ``cause`` says why the others wait, if that is known. The new submission's own size
        does not count, so a command or batch of any size is accepted.
        """
        if not count:
            self._footprint.restart(submission)
            self._sent_before = sent
            return
        trusted = self._trusted
        for other in (self.clients, self.renewals, self.etcd, self.library, trusted.awaited):
            count, size = count - other.count, size - other.size
        requests = max(requests - len(trusted.callers), 0)
        memory = self._footprint.estimate(max(count, 0), max(size, 0), requests)
        if memory < _DRAINED * self.limit:
            self._sent_before = sent
        memory += min(2 * (sent - self._sent_before), _CACHE_BYTES, int(_CACHE_SHARE * self.limit))
        has_room = memory < self.limit
        if has_room:
            trusted.forgive()
        if 2 * (memory + trusted.awaited.size) >= self.limit and self._may_trust(submission):
            trusted.trust(submission.futures[0], len(submission.payloads), submission.size)
            # A call that joined it would be neither checked nor trusted.
            submission.is_open = False
        elif has_room:
            self._footprint.latest = ref(submission)
        else:
            raise Offline(
                f"this call was not applied: {count} earlier commands are waiting on this node"
                f"{cause and f' ({cause})'}, and they go on, so repeat only this call. They take about "
                f"{memory / 2**20:.0f} MiB of memory, and max_pending_bytes is {self.limit / 2**20:g} MiB. "
                "Await earlier calls before making more, for example in portions of a hundred, or pass the "
                "commands to execute_each, which paces itself",
                submission.commands,
            )

    def _may_trust(self, submission: Submission) -> bool:
        abandoned = self._trusted.abandoned(submission.size)
        overdraft = self._footprint.convert(abandoned.count, abandoned.size, abandoned.count)
        return overdraft < OVERDRAFT * self.limit and self._trusted.may_trust()
