"""Applications that each keep one session, whichever process of their node runs, and lose no command.

Theory of operation
-------------------
An application does what `docs/reference/groups.md` asks of it: before it gives a command it notes its number and the
next one, where no fault reaches. It gives several at a time. What it has no answer for, since it gave it up
or since its process died, it gives again under its number, and before anything new.

So the log holds commands twice, between others of their session, while the lowest number without an answer
rises. Each must be applied once, and its answer must be there for whoever has not got it.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from mosaik.errors import ClusterLost, GroupTerminated, OutcomeUnknown, SessionExpired
from mosaik.machines import Map
from mosaik.testing.simulation.checks import Property
from mosaik.testing.simulation.checks.results import Errand
from mosaik.testing.simulation.workload.clients import KEYS
from mosaik.testing.simulation.world.node import SimNode

if TYPE_CHECKING:
    from mosaik.groups import Group, Session
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["Applications"]

#: Mean seconds between the commands that one of them gives together, and the most of these.
_PAUSE: Final = 6.0
_TOGETHER: Final = 4
#: Seconds after which it gives up on a new command, and asks later what became of it.
_PATIENCE: Final = 2.0
#: How often it gives one more that it does not note, as a share.
_UNNOTED: Final = 0.3


@dataclass
class _Notes:
    """What an application notes of its session.

    Attributes:
        next: the number that comes after all that were given.
        unanswered: what it has no answer for, by its numbers.
        expired: the replicas have forgotten the session.
    """

    session: int
    next: int
    unanswered: dict[int, Errand] = field(default_factory=dict[int, Errand])
    expired: bool = False


class Applications:
    """One for each node."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._notes: dict[str, _Notes] = {}

    async def run(self, node: SimNode, group: Group[Any, Any, Any]) -> None:
        """What a process of a node does, once it has joined the group."""
        clients = self._simulation.clients
        while not clients.began:  # noqa: ASYNC110 - they begin on no loop, so that none could await it
            await asyncio.sleep(1.0)  # virtual time
        with suppress(GroupTerminated, ClusterLost):  # the next process goes on
            while clients.active and node.serving:
                notes = self._notes.get(node.name)
                if notes is None:
                    with self._simulation.waiting.asking(node, "a session"):
                        session = await group.session()
                    notes = self._notes[node.name] = _Notes(session.id, session.next_sequence)
                else:
                    session = await group.session(notes.session, next_sequence=notes.next)
                await _Process(self._simulation, node, session, notes).run()
                if notes.expired:
                    del self._notes[node.name]


class _Process:
    """What one process does in the session."""

    def __init__(
        self,
        simulation: Simulation,
        node: SimNode,
        session: Session[Any, Any, Any],
        notes: _Notes,
    ) -> None:
        self._simulation = simulation
        self._node = node
        self._session = session
        self._notes = notes
        self._under_way: set[int] = set()

    async def run(self) -> None:
        """Gives commands for as long as the session is there."""
        simulation, notes, loop = self._simulation, self._notes, asyncio.get_running_loop()
        while simulation.clients.active and self._node.serving and not notes.expired:
            together: list[int | None] = [*sorted(notes.unanswered.keys() - self._under_way)]
            again = len(together)
            simulation.ledger.counts["given again"] += again
            together += [None] * simulation.chance.randint(1, _TOGETHER)
            commands = list(map(self._give, together))
            if simulation.chance.random() < _UNNOTED:
                # It is new, so it follows the retries.
                place = simulation.chance.randint(again, len(commands))
                commands.insert(place, self._give_unnoted())
            for command in commands:
                loop.create_task(command).add_done_callback(self._given)
            # Virtual time: an application that thinks.
            await asyncio.sleep(simulation.chance.expovariate(1 / _PAUSE))

    def _given(self, task: asyncio.Task[None]) -> None:
        error = task.exception()
        if error is not None and not isinstance(error, GroupTerminated | ClusterLost):
            self._simulation.failed(error, f"an application at {self._node.name}")

    async def _give(self, number: int | None) -> None:
        """Gives the command that was noted under a number, or a new one."""
        notes, new = self._notes, number is None
        if number is None:
            number = self._note()
        command = notes.unanswered[number]
        self._under_way.add(number)
        try:
            with self._simulation.waiting.asking(self._node, f"the answer to {command}"):
                applied = await self._session.execute(
                    command.input,
                    sequence=None if new else number,
                    timeout=_PATIENCE if new else None,
                )
        except OutcomeUnknown as error:
            self._under_way.discard(number)
            self._simulation.ledger.require(
                new, Property.SESSION_RESULT_KEPT, f"{self._node.name}: {error}"
            )
        except SessionExpired:
            self._expired()
        else:
            del notes.unanswered[number]
            self._simulation.clients.done(command, self._node, applied)

    async def _give_unnoted(self) -> None:
        """Gives a command that it can do without, and so notes nothing of it. It is the same each time: if
        the next process used its number again, it would be told what this one did."""
        clients = self._simulation.clients
        command = clients.errand(Map.Remove(KEYS[0]))
        try:
            applied = await self._session.execute(command.input, timeout=_PATIENCE)
        except OutcomeUnknown:
            clients.forget([command], certain=False)
        except SessionExpired:
            clients.forget([command], certain=False)
            self._expired()
        else:
            clients.done(command, self._node, applied)

    def _note(self) -> int:
        """Notes a new command, before it is given."""
        notes, number = self._notes, self._session.next_sequence
        notes.next = number + 1
        notes.unanswered[number] = self._simulation.clients.errand()
        return number

    def _expired(self) -> None:
        """What had no answer never gets one."""
        notes = self._notes
        self._simulation.clients.forget(notes.unanswered.values(), certain=False)
        notes.unanswered.clear()
        notes.expired = True
