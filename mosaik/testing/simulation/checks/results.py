"""What clients were told, and whether it is what the log of the history says."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import pairwise, zip_longest
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from mosaik.machines import ApplyContext, Map
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.position import Applied
from mosaik.primitives.session_header import unwrap
from mosaik.testing.linearizability import MapModel, Operation, check_linearizable
from mosaik.testing.simulation.checks import Property
from mosaik.testing.simulation.checks.replay import Replay
from mosaik.testing.simulation.world.node import NotingMap, SimNode

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["Answers", "Errand", "applied_by"]


class Errand(NamedTuple):
    """One thing that a client asks for.

    Attributes:
        order: its place among all that were asked for.
        recorded: the number by which the history knows it; None for a weak read, which is in none.
    """

    input: Any
    order: int
    recorded: int | None


class _Acknowledged(NamedTuple):
    """A command that a client was told is done.

    Attributes:
        handle: whose process took it, and which run of it.
        order: its place among all that were asked for.
        at: its index in the log of that history.
    """

    handle: tuple[str, int]
    order: int
    cluster_id: bytes
    at: int
    payload: bytes
    result: Any


class _Weak(NamedTuple):
    """A weak read, and between which applied entries its node stood."""

    node: str
    cluster_id: bytes
    low: int
    high: int
    key: str
    value: int | None


class Answers:
    """Everything that clients were told.

    Attributes:
        acknowledged: the commands that are done, as somebody was told.
    """

    def __init__(self, simulation: Simulation) -> None:
        self.simulation: Final = simulation
        self.acknowledged: list[_Acknowledged] = []
        self._encode: Final = msgspec.msgpack.Encoder().encode
        self._weak: list[_Weak] = []
        #: By cluster id: acknowledged commands that carry a value which no other command has.
        self._unique: dict[bytes, list[bytes]] = defaultdict(list)
        #: Which command was told to be at an index of a history.
        self._at: dict[tuple[bytes, int], int] = {}

    def acknowledged_after(self, asked: int) -> int:
        """How many commands were acknowledged of those that were asked for after that one."""
        return sum(told.order > asked for told in self.acknowledged)

    def acknowledge(
        self, errand: Errand, node: SimNode, applied: Applied[Any], *, once: bool
    ) -> None:
        """A node says that a command was applied; once: in a session.

        Raises:
            Violation: it is not committed there, or another command is.
        """
        told = _Acknowledged(
            # A session gives a command again when it has to, and so not in the order of asking.
            (f"session {errand.order}" if once else node.name, node.starts),
            errand.order,
            node.cluster_id,
            int(applied),
            self._encode(errand.input),
            applied.result,
        )
        self._require_committed(told)
        # Of equal commands only the index tells whether each was done.
        first = self._at.setdefault((told.cluster_id, told.at), told.order)
        self.simulation.ledger.require(
            first == told.order,
            Property.ACKNOWLEDGED,
            f"{node.name} says of two commands that they are the one at {told.at}: {errand.input}",
        )
        self.simulation.ledger.counts["acknowledged"] += 1
        self.acknowledged.append(told)
        if not isinstance(errand.input, Map.Remove):
            self._unique[told.cluster_id].append(told.payload)

    def read_weakly(self, node: SimNode, low: int, key: str, value: int | None) -> None:
        """A node answers a weak read; low: up to where it had applied when it was asked."""
        high = applied_by(node.group)
        self._weak.append(_Weak(node.name, node.cluster_id, low, high, key, value))

    def _require_committed(self, told: _Acknowledged) -> None:
        ledger = self.simulation.ledger
        chain = ledger.cluster(told.cluster_id).chain
        entry = chain[told.at - 1] if told.at <= len(chain) else None
        ledger.require(
            entry is not None
            and entry.kind is EntryKind.COMMAND
            and unwrap(entry.payload)[1] == told.payload,
            Property.ACKNOWLEDGED,
            f"{told.handle[0]} acknowledges {told.payload!r} at {told.at}; {entry} is committed there",
        )

    def judge(self, operations: Sequence[Operation]) -> None:
        """Compares all that clients were told with what was committed.

        Raises:
            Violation: something was lost, reordered, or not linearizable.
        """
        self._in_order()
        self._committed_once()
        for told in self.acknowledged:
            self._require_committed(told)
        replayed: dict[bytes, Replay] = {}

        def replay(cluster_id: bytes) -> Replay:
            if cluster_id not in replayed:
                replayed[cluster_id] = Replay(self.simulation.ledger.cluster(cluster_id).chain)
            return replayed[cluster_id]

        ledger = self.simulation.ledger
        for told in self.acknowledged:
            # What a session gave again was not done where it was given again.
            expected = replay(told.cluster_id).results.get(told.at, "not to be done")
            ledger.require(
                expected == told.result,
                Property.ACKNOWLEDGED,
                f"{told.handle[0]} answered {told.result!r} for index {told.at}; it is {expected!r}",
            )
        for weak in self._weak:
            possible = replay(weak.cluster_id).between(weak.key, weak.low, weak.high)
            ledger.require(
                weak.value in possible,
                Property.WEAK_READ,
                f"{weak.node} read {weak.key} = {weak.value!r} after {weak.low} to {weak.high} entries; "
                f"it was one of {possible}",
            )
        for node in self.simulation.nodes:
            if node.machine is not None and node.group is not None and node.cluster_id:
                self._require_equal(node, node.machine, node.group, replay(node.cluster_id))
        failures = check_linearizable(operations, MapModel())
        ledger.require(
            not failures,
            Property.LINEARIZABLE,
            "\n".join(str(failure) for failure in failures[:2]),
        )

    def _require_equal(
        self, node: SimNode, machine: NotingMap, group: Any, replayed: Replay
    ) -> None:
        """A machine holds what the log makes of it, and was told the same of each command as any other."""
        ledger, applied = self.simulation.ledger, applied_by(group)
        held, expected = machine.query(Map.Items()), replayed.state_at(applied)
        ledger.require(
            held == expected,
            Property.MACHINES_EQUAL,
            f"{node.name} holds {held}; applied up to {applied} that is {expected}",
        )
        due = [
            ApplyContext(cursor, time_ms, group.id)
            for cursor, time_ms in replayed.told
            if cursor.index <= applied
        ]
        differ = next((pair for pair in zip_longest(machine.told, due) if pair[0] != pair[1]), None)
        ledger.require(
            differ is None,
            Property.MACHINES_EQUAL,
            f"{node.name} applied {len(machine.told)} commands up to {applied}, and {len(due)} were due; "
            f"what it was told of one, and what is so: {differ}",
        )

    def _committed_once(self) -> None:
        """An acknowledged command is in the log once, however often its node had to send it."""
        ledger = self.simulation.ledger
        for cluster_id, payloads in self._unique.items():
            # A session's commands have a header, so their retries are not counted.
            copies = Counter(entry.payload for entry in ledger.cluster(cluster_id).chain)
            for payload in payloads:
                ledger.require(
                    copies[payload] <= 1,
                    Property.ACKNOWLEDGED,
                    f"{payload!r} was submitted once and is committed {copies[payload]} times",
                )

    def _in_order(self) -> None:
        """What one handle was told is done was applied in the order in which it was asked for."""
        handles: dict[tuple[str, int], list[_Acknowledged]] = defaultdict(list)
        for told in self.acknowledged:
            handles[told.handle].append(told)
        for handle, all_told in handles.items():
            by_order = sorted(all_told, key=lambda told: told.order)
            for before, after in pairwise(by_order):
                self.simulation.ledger.require(
                    before.cluster_id != after.cluster_id or before.at < after.at,
                    Property.ACKNOWLEDGED,
                    f"{handle[0]} applied {after.payload!r} at {after.at}, and {before.payload!r}, "
                    f"which was given before it, at {before.at}",
                )


def applied_by(group: Any) -> int:
    """Up to where a node's machine has got."""
    applied: int = group._driver.applier.applied
    return applied
