"""Clients that keep one session across restarts of their node and need exactly-once execution.

Theory of operation
-------------------
Each node has one such client. Before it sends a command, it saves the command, its sequence number
and the next sequence number in a journal that no fault affects. It keeps several commands in flight.
After a timeout or a crash it retries each unanswered command under its original sequence number,
before it sends any new command.

The log therefore contains duplicates, interleaved with other commands of the same session, while the
lowest unanswered sequence number rises. Each command must be applied once, and the group must keep
its result until the client has received it.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from mosaik.errors import (
    ClusterLost,
    GroupTerminated,
    OutcomeUnknown,
    SessionExpired,
    VersionNotInForce,
)
from mosaik.groups import Group, Session
from mosaik.machines import Map
from tests.simulation.checks import Property
from tests.simulation.workload.clients import KEYS, ClientRequest, Clients
from tests.simulation.workload.pending_calls import PendingCalls
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["SessionClients"]

#: The mean time between two bursts of commands, in virtual seconds.
_THINK_SECONDS: Final = 6.0
#: The maximum number of new journaled commands in a burst.
_MAX_BURST: Final = 4
#: Virtual seconds after which the first attempt of a command times out. A retry has no timeout.
_TIMEOUT: Final = 2.0
#: The fraction of bursts that include a command which is not journaled.
_UNJOURNALED_RATE: Final = 0.3


@dataclass
class _Journal:
    """The session state that a client keeps across crashes.

    Attributes:
        unanswered: The commands without a result, by sequence number.
        expired: Whether the group has expired the session.
    """

    session_id: int
    next_sequence: int
    unanswered: dict[int, ClientRequest] = field(default_factory=dict[int, ClientRequest])
    expired: bool = False


class SessionClients:
    """The session clients of all nodes."""

    def __init__(self, world: World, clients: Clients, pending: PendingCalls) -> None:
        self._world: Final = world
        self._clients: Final = clients
        self._pending: Final = pending
        self._journals: dict[str, _Journal] = {}

    async def run(self, node: SimNode, group: Group[Any, Any, Any]) -> None:
        """Run the client of `node` in its current process. Open or resume its session."""
        clients = self._clients
        while not clients.started:
            await asyncio.sleep(1.0)  # virtual time
        with suppress(GroupTerminated, ClusterLost):  # the next process resumes the session
            while clients.active and node.is_serving:
                journal = self._journals.get(node.name)
                if journal is None:
                    with self._pending.track(node, "opening a session"):
                        session = await group.session()
                    journal = self._journals[node.name] = _Journal(
                        session.id, session.next_sequence
                    )
                else:
                    session = await group.session(
                        journal.session_id, next_sequence=journal.next_sequence
                    )
                await _OpenSession(
                    self._world, clients, self._pending, node, session, journal
                ).run()
                if journal.expired:
                    del self._journals[node.name]


@dataclass
class _OpenSession:
    """The use of one session by one process."""

    world: World
    clients: Clients
    pending: PendingCalls
    node: SimNode
    session: Session[Any, Any, Any]
    journal: _Journal
    in_flight: set[int] = field(default_factory=set[int])

    async def run(self) -> None:
        """Send bursts of commands until the session expires, the node stops or the workload ends."""
        rng, journal, loop = self.world.rng, self.journal, asyncio.get_running_loop()
        while self.clients.active and self.node.is_serving and not journal.expired:
            self._drop_unknown_commands()
            retries = sorted(journal.unanswered.keys() - self.in_flight)
            self.world.ledger.counts["session retries"] += len(retries)
            calls = [self._execute(sequence) for sequence in retries]
            calls += [self._execute(None) for _ in range(rng.randint(1, _MAX_BURST))]
            if rng.random() < _UNJOURNALED_RATE:
                # It is a new command, so it must follow the retries.
                calls.insert(rng.randint(len(retries), len(calls)), self._execute_unjournaled())
            for call in calls:
                loop.create_task(call).add_done_callback(self._on_task_done)
            await asyncio.sleep(rng.expovariate(1 / _THINK_SECONDS))  # virtual time

    def _drop_unknown_commands(self) -> None:
        """Give up on the journaled commands that the node's code lacks since a rollback."""
        for sequence, request in list(self.journal.unanswered.items()):
            if not self.node.knows(request.input):
                self.clients.abandon([self.journal.unanswered.pop(sequence)], rejected=False)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        error = task.exception()
        if error is not None and not isinstance(error, GroupTerminated | ClusterLost):
            self.world.report_error(error, f"the session client of {self.node.name}")

    async def _execute(self, sequence: int | None) -> None:
        """Retry the journaled command with this sequence number, or send a new command for None."""
        is_new = sequence is None
        if sequence is None:
            sequence = self._journal_new_command()
        request = self.journal.unanswered[sequence]
        self.in_flight.add(sequence)
        try:
            with self.pending.track(self.node, f"executing {request}"):
                applied = await self.session.execute(
                    request.input,
                    sequence=None if is_new else sequence,
                    timeout=_TIMEOUT if is_new else None,
                )
        except OutcomeUnknown as error:
            self.in_flight.discard(sequence)
            self.world.ledger.require(
                is_new, Property.SESSION_RESULT_KEPT, f"{self.node.name}: {error}"
            )
        except VersionNotInForce:
            del self.journal.unanswered[sequence]
            self.clients.abandon([request], rejected=True)
        except SessionExpired:
            self._on_expired()
        else:
            del self.journal.unanswered[sequence]
            self.clients.complete_command(request, self.node, applied, in_session=True)

    async def _execute_unjournaled(self) -> None:
        """Send a command without journaling it.

        It is always the same command. If the next process reused its sequence number, that process
        would get the cached result of this one, and the checks would notice.
        """
        request = self.clients.begin_command(self.node, Map.Remove(KEYS[0]))
        try:
            applied = await self.session.execute(request.input, timeout=_TIMEOUT)
        except OutcomeUnknown:
            self.clients.abandon([request], rejected=False)
        except VersionNotInForce:
            self.clients.abandon([request], rejected=True)
        except SessionExpired:
            self.clients.abandon([request], rejected=False)
            self._on_expired()
        else:
            self.clients.complete_command(request, self.node, applied, in_session=True)

    def _journal_new_command(self) -> int:
        """Save a new command in the journal and return its sequence number."""
        sequence = self.session.next_sequence
        self.journal.next_sequence = sequence + 1
        self.journal.unanswered[sequence] = self.clients.begin_command(self.node)
        return sequence

    def _on_expired(self) -> None:
        """Abandon the unanswered commands. Their results can no longer be retrieved."""
        self.clients.abandon(self.journal.unanswered.values(), rejected=False)
        self.journal.unanswered.clear()
        self.journal.expired = True
