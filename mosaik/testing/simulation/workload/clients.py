"""What clients ask for, and what they are told; whether that is true is for `answers`.

Each client asks for one thing at a time, or gives several commands in one call, of any node whose process
runs, by the handle that an application would use. When that process dies the client never hears: the
operation stays open in the history.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from mosaik.errors import MosaikError, Offline, OutcomeUnknown, QueryOffline
from mosaik.groups import AppliedRange, Consistency
from mosaik.machines import Map
from mosaik.primitives.position import Applied
from mosaik.testing.linearizability import History
from mosaik.testing.simulation.checks import Property
from mosaik.testing.simulation.checks.results import Answers, Errand, applied_by
from mosaik.testing.simulation.world.node import SimNode

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["KEYS", "PASSING", "Clients"]

#: The client of one question that a fault asks: it does not come back with another.
PASSING: Final = -1

KEYS: Final = tuple("abcdefgh")
#: The share of commands that are given in sessions.
_ONCE: Final = 0.08
#: The share of calls that give several commands, and the most of these.
_TOGETHER: Final = 0.08
_MOST_TOGETHER: Final = 4
#: Seconds after which a client gives up on a session: it would wait for a majority for ever.
_PATIENCE: Final = 10.0
_LOOK_EVERY: Final = 0.25


class _Asked(NamedTuple):
    """A call under way.

    Attributes:
        errands: what it is for: one thing, or several commands.
        low: up to where its node had applied; or, for a strong read, how many entries were committed.
        once: in a session.
    """

    client: int
    node: SimNode
    errands: Sequence[Errand]
    cluster_id: bytes
    low: int
    weak: bool = False
    once: bool = False

    @property
    def order(self) -> int:
        """The place of the first of them."""
        return self.errands[0].order

    @property
    def reads(self) -> bool:
        """It changes nothing."""
        return isinstance(self.errands[0].input, Map.Get)


class Clients:
    """All clients of a simulation.

    Attributes:
        recorded: what they asked for and were told.
        answers: the same, for what the log of each history says of it.
        began, active: whether they have begun to ask, and whether they ask for more.
    """

    def __init__(self, simulation: Simulation) -> None:
        self.simulation: Final = simulation
        self.recorded = History()
        self.answers: Final = Answers(simulation)
        self.began = self.active = False
        self._chance = simulation.chance
        self._known: dict[tuple[int, str], int | None] = {}
        self._under_way: dict[int, _Asked] = {}
        #: By process: which commands failed, and what had been asked by then.
        self._failed: dict[tuple[str, int], list[tuple[int, int]]] = defaultdict(list)
        self._order = 0

    @property
    def asked(self) -> int:
        """The place of the latest question among all that were asked."""
        return self._order

    def begin(self, count: int) -> None:
        """So many clients begin to ask."""
        self.began = self.active = True
        for client in range(count):
            self._later(client)

    def stop(self) -> None:
        """No more questions."""
        self.active = False

    # -- asking -------------------------------------------------------------------------------------

    def _later(self, client: int) -> None:
        if client == PASSING:
            return
        pause = self._chance.expovariate(1 / self.simulation.scenario.think_seconds)
        self.simulation.scheduler.after(pause, partial(self._next, client))

    def _next(self, client: int) -> None:
        if not self.active:
            return
        serving = [node for node in self.simulation.nodes if node.serving]
        if not serving:
            self._later(client)
            return
        node = self._chance.choice(serving)
        if self._chance.random() < _TOGETHER:
            self._ask_together(client, node)
            return
        asked, weak = self._draw(client)
        once = not isinstance(asked, Map.Get) and self._chance.random() < _ONCE
        self.ask(client, node, asked, weak, once=once)

    def _draw(self, client: int) -> tuple[Any, bool]:
        """A question, and whether a weak answer will do."""
        key, roll = self._chance.choice(KEYS), self._chance.random()
        self._order += 1
        if roll < 0.25:
            return Map.Get(key), False
        if roll < 0.35:
            return Map.Get(key), True
        if roll < 0.65:
            return Map.Exchange(key, self._known.get((client, key)), self._order), False
        if roll < 0.7:
            return Map.Remove(key), False
        return Map.Insert(key, self._order), False

    def ask(
        self, client: int, node: SimNode, asked: Any, weak: bool = False, *, once: bool = False
    ) -> None:
        """A client asks a node; once: in a session of its own."""
        recorded = None if weak else self.recorded.begin(asked.key, asked, client=client)
        self._order += 1
        errand = Errand(asked, self._order, recorded)
        committed = len(self.simulation.ledger.cluster(node.cluster_id).chain)
        low = committed if isinstance(asked, Map.Get) and not weak else applied_by(node.group)

        def call(group: Any) -> asyncio.Future[Any]:
            if isinstance(asked, Map.Get):
                consistency = Consistency.WEAK if weak else Consistency.STRONG
                pending: asyncio.Future[Any] = group.query(asked, consistency)
            elif once:
                pending = asyncio.get_running_loop().create_task(_in_a_session(group, asked))
            else:
                pending = group.execute(asked)
            return pending

        self._begin(_Asked(client, node, [errand], node.cluster_id, low, weak, once), call)

    def _ask_together(self, client: int, node: SimNode) -> None:
        """Several commands in one call, which are done one after the other and answered together."""
        errands = [self.errand() for _ in range(self._chance.randint(2, _MOST_TOGETHER))]
        commands = [errand.input for errand in errands]
        asked = _Asked(client, node, errands, node.cluster_id, applied_by(node.group))
        self._begin(asked, lambda group: group.execute_many(commands))

    def _begin(self, asked: _Asked, call: Callable[[Any], asyncio.Future[Any]]) -> None:
        """Calls a node's group, and hears what becomes of it."""
        loop, group = asked.node.loop, asked.node.group
        assert loop is not None
        assert group is not None
        self._under_way[asked.order] = asked
        with loop.running():
            try:
                pending = call(group)
            except MosaikError:
                del self._under_way[asked.order]
                self.forget(asked.errands, certain=True)
                self._later(asked.client)
                return
            pending.add_done_callback(partial(self._answered, asked))

    def forget(self, errands: Iterable[Errand], *, certain: bool) -> None:
        """Nobody is ever told what became of these; certain: nothing did."""
        for errand in errands:
            if errand.recorded is not None:
                (self.recorded.discard if certain else self.recorded.mark_unknown)(errand.recorded)

    def errand(self, asked: Any = None) -> Errand:
        """A command that comes alone, or together with others; `done` is called when it is.

        Args:
            asked: which one; drawn when not given.
        """
        self._order += 1
        if asked is None:
            key = self._chance.choice(KEYS)
            asked = Map.Remove(key) if self._chance.random() < 0.1 else Map.Insert(key, self._order)
        recorded = self.recorded.begin(asked.key, asked, client=f"errand {self._order}")
        return Errand(asked, self._order, recorded)

    def crashed(self, node: SimNode) -> None:
        """A process died: whoever waits for it never hears."""
        for order, asked in list(self._under_way.items()):
            if asked.node is node:
                del self._under_way[order]
                self.forget(asked.errands, certain=False)
                self._later(asked.client)

    # -- being told ---------------------------------------------------------------------------------

    def _answered(self, asked: _Asked, answer: asyncio.Future[Any]) -> None:
        if self._under_way.pop(asked.order, None) is None:
            return
        error = answer.exception()
        counts = self.simulation.ledger.counts
        if error is not None:
            if not isinstance(error, MosaikError):
                self.simulation.failed(error, f"{asked.errands} at {asked.node.name}")
            counts[f"refused: {type(error).__name__}"] += 1
            if not (asked.reads or asked.once):
                self._failed[asked.node.name, asked.node.starts].append((asked.order, self._order))
            self.forget(asked.errands, certain=isinstance(error, Offline | QueryOffline))
        elif asked.weak:
            key = asked.errands[0].input.key
            self.answers.read_weakly(asked.node, asked.low, key, answer.result())
        elif asked.reads:
            self._read(asked, answer.result())
        else:
            self._told(asked, answer.result())
        self._later(asked.client)

    def _read(self, asked: _Asked, value: int | None) -> None:
        [errand], ledger = asked.errands, self.simulation.ledger
        assert errand.recorded is not None
        ledger.counts["strong reads"] += 1
        # The history of all clients shows a stale read only if somebody wrote in between and was told so.
        applied = applied_by(asked.node.group)
        ledger.require(
            asked.node.cluster_id != asked.cluster_id or applied >= asked.low,
            Property.READ_LINEARIZABLE,
            f"{asked.node.name} answers a read after {applied} entries; when it was asked {asked.low} were "
            "committed",
        )
        self._known[asked.client, errand.input.key] = value
        self.recorded.end(errand.recorded, value)

    def _told(self, asked: _Asked, applied: Applied[Any] | AppliedRange[Any]) -> None:
        if not asked.once:
            self._require_no_gap(asked)
        if isinstance(applied, AppliedRange):
            self.simulation.ledger.counts["together"] += 1
            told = list(map(Applied, count(applied.start), applied.results))
        else:
            told = [applied]
        for errand, each in zip(asked.errands, told, strict=True):
            self.done(errand, asked.node, each, once=asked.once)

    def _require_no_gap(self, asked: _Asked) -> None:
        """Of the commands given by one handle, none is done that was under way when an earlier one failed."""
        for failed, latest in self._failed[asked.node.name, asked.node.starts]:
            self.simulation.ledger.require(
                not failed < asked.order <= latest,
                Property.ACKNOWLEDGED,
                f"{asked.node.name} applied {asked.errands}, given after one that failed",
            )

    def done(
        self, errand: Errand, node: SimNode, applied: Applied[Any], *, once: bool = True
    ) -> None:
        """A client is told by a node that its command was applied; once: in a session."""
        assert errand.recorded is not None
        self.simulation.ledger.counts["in sessions"] += once
        self.answers.acknowledge(errand, node, applied, once=once)
        self.recorded.end(errand.recorded, applied.result)

    def hear_the_last(self) -> list[str]:
        """Runs until everybody who asked was told something, if only that nobody knows the outcome.

        Returns:
            What somebody asked who is never told anything.
        """
        deadline = self.simulation.scheduler.now + 2 * _PATIENCE
        while self._under_way and self.simulation.scheduler.now < deadline:
            self.simulation.run_for(_LOOK_EVERY)
        return [f"{each.errands} at {each.node.name}" for each in self._under_way.values()]


async def _in_a_session(group: Any, command: Any) -> Any:
    try:
        async with asyncio.timeout(_PATIENCE), await group.session() as session:
            return await session.execute(command)
    except TimeoutError as error:
        raise OutcomeUnknown(f"no answer in {_PATIENCE:g} s", [command]) from error
