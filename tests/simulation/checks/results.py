"""Checks of the results that clients received against the committed log."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import pairwise, zip_longest
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgspec

from mosaik.machines import ApplyContext, Map
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.position import Applied
from mosaik.primitives.session_header import unwrap
from mosaik.testing.linearizability import MapModel, Operation, check_linearizable
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.reference_map import ReferenceMap
from tests.simulation.checks.versions import newest_spec
from tests.simulation.checks.violation import Property

__all__ = ["ContextSummary", "MachineState", "ResultChecker", "WeakRead"]


class _Acknowledgement(NamedTuple):
    """A command that was reported to its client as applied. See `add_acknowledgement`."""

    source: tuple[str, int]
    order: int
    cluster_id: bytes
    log_index: int
    payload: bytes
    result: Any


class WeakRead(NamedTuple):
    """A weak read, with the node's applied index at its start (`low`) and at its end (`high`)."""

    node: str
    cluster_id: bytes
    low: int
    high: int
    key: str
    value: int | None


class ContextSummary(NamedTuple):
    """The number and the checksum of the contexts of a series of commands."""

    commands: int = 0
    checksum: int = 0

    def extended(self, contexts: Sequence[ApplyContext]) -> ContextSummary:
        """Return the summary of this series followed by `contexts`."""
        data = b"".join(
            b"%d %d %d %b %d" % (*each.cursor, each.time_ms, each.group, each.checksum)
            for each in contexts
        )
        return ContextSummary(self.commands + len(contexts), crc32(data, self.checksum))


class MachineState(NamedTuple):
    """The state machine of a node when it takes a snapshot, or at the end of a run.

    Attributes:
        items: The content of the map.
        restored: The summary of the commands in the snapshot that it restored.
        contexts: The context that was passed with each later command.
        version: The machine version that the node reports to be in force.
        migrations: The versions to which its state was migrated, in order.
    """

    node: str
    cluster_id: bytes
    group_id: bytes
    applied_index: int
    items: object
    restored: ContextSummary
    contexts: Sequence[ApplyContext]
    version: int = 1
    migrations: Sequence[int] = ()


class ResultChecker:
    """The results of all commands and weak reads of a run.

    Attributes:
        acknowledged: The commands that were reported as applied.
    """

    def __init__(self, ledger: Ledger) -> None:
        self.acknowledged: list[_Acknowledgement] = []
        self._ledger: Final = ledger
        self._encode: Final = msgspec.msgpack.Encoder().encode
        self._weak_reads: list[WeakRead] = []
        #: By cluster id: the acknowledged commands that carry a unique value.
        self._unique_payloads: dict[bytes, list[bytes]] = defaultdict(list)
        #: By cluster id and log index: the order of the request that was acknowledged there.
        self._order_at: dict[tuple[bytes, int], int] = {}

    def count_acknowledged_after(self, order: int) -> int:
        """Count the acknowledged commands that were sent after the request with this order."""
        return sum(ack.order > order for ack in self.acknowledged)

    def add_acknowledgement(
        self,
        source: tuple[str, int],
        order: int,
        cluster_id: bytes,
        command: Any,
        applied: Applied[Any],
    ) -> None:
        """Record that a command was reported as applied.

        Args:
            source: The name and start count of the sender. Its commands must be applied in order.
            order: The position of the request among all requests of the run.

        Raises:
            Violation: The command is not committed at the reported index.
        """
        payload = self._encode(command)
        ack = _Acknowledgement(source, order, cluster_id, int(applied), payload, applied.result)
        self._require_committed(ack)
        # Two identical commands can be told apart only by their index.
        self._ledger.require(
            self._order_at.setdefault((cluster_id, ack.log_index), order) == order,
            Property.ACKNOWLEDGED,
            f"{source[0]} acknowledged a second command at index {ack.log_index}: {command}",
        )
        self._ledger.counts["acknowledged"] += 1
        self.acknowledged.append(ack)
        if not isinstance(command, Map.Remove):
            self._unique_payloads[cluster_id].append(payload)

    def add_weak_read(self, read: WeakRead) -> None:
        """Record a weak read for `check_all`."""
        self._weak_reads.append(read)

    def check_all(self, history: Sequence[Operation], machines: Iterable[MachineState]) -> None:
        """Run the checks that need the final log.

        Raises:
            Violation: A command was lost, duplicated or reordered, a result or a state machine is
                wrong, or the history is not linearizable.
        """
        ledger = self._ledger
        self._require_source_order()
        self._require_committed_once()
        for ack in self.acknowledged:
            self._require_committed(ack)
        references: dict[bytes, ReferenceMap] = {}

        def reference(cluster_id: bytes) -> ReferenceMap:
            if cluster_id not in references:
                references[cluster_id] = ReferenceMap(ledger.cluster(cluster_id).committed)
            return references[cluster_id]

        for ack in self.acknowledged:
            # The index of a session's duplicate has no result, so it must never be acknowledged.
            expected = reference(ack.cluster_id).results.get(ack.log_index, "a skipped duplicate")
            ledger.require(
                expected == ack.result,
                Property.ACKNOWLEDGED,
                f"{ack.source[0]} returned {ack.result!r} for index {ack.log_index}; expected {expected!r}",
            )
        for read in self._weak_reads:
            possible = reference(read.cluster_id).values_between(read.key, read.low, read.high)
            ledger.require(
                read.value in possible,
                Property.WEAK_READ,
                f"{read.node} read {read.key} = {read.value!r} between applied indexes {read.low} and "
                f"{read.high}; expected one of {possible}",
            )
        for machine in machines:
            self._require_version_matches(machine)
            self._require_machine_matches(machine, reference(machine.cluster_id))
        failures = check_linearizable(history, MapModel())
        ledger.require(not failures, Property.LINEARIZABLE, "\n".join(map(str, failures[:2])))

    def _require_committed(self, ack: _Acknowledgement) -> None:
        committed = self._ledger.cluster(ack.cluster_id).committed
        entry = committed[ack.log_index - 1] if ack.log_index <= len(committed) else None
        self._ledger.require(
            entry is not None
            and entry.kind is EntryKind.COMMAND
            and unwrap(entry.payload)[1] == ack.payload,
            Property.ACKNOWLEDGED,
            f"{ack.source[0]} acknowledged {ack.payload!r} at index {ack.log_index}, but the committed "
            f"entry is {entry}",
        )

    def _require_version_matches(self, machine: MachineState) -> None:
        committed = self._ledger.cluster(machine.cluster_id).committed
        version = newest_spec(committed[: machine.applied_index]).version
        self._ledger.require(
            (machine.version, [*machine.migrations]) == (version, [*range(2, version + 1)]),
            Property.VERSION_IN_FORCE,
            f"{machine.node} is in version {machine.version} after the migrations {machine.migrations}, "
            f"but version {version} is in force at its applied index {machine.applied_index}",
        )

    def _require_machine_matches(self, machine: MachineState, reference: ReferenceMap) -> None:
        """Require that a machine has the reference's content and saw the same command contexts."""
        applied = machine.applied_index
        items = reference.state_at(applied)
        self._ledger.require(
            machine.items == items,
            Property.MACHINES_EQUAL,
            f"{machine.node} has {machine.items} at applied index {applied}; expected {items}",
        )
        expected = [
            ApplyContext(cursor, time_ms, machine.group_id, checksum, version)
            for cursor, time_ms, checksum, version in reference.positions
            if cursor.index <= applied
        ]
        covered, contexts = (
            expected[: machine.restored.commands],
            expected[machine.restored.commands :],
        )
        self._ledger.require(
            machine.restored == ContextSummary().extended(covered),
            Property.MACHINES_EQUAL,
            f"{machine.node} restored {machine.restored.commands} commands that are not the first ones "
            f"up to index {applied}",
        )
        pairs = zip_longest(machine.contexts, contexts)
        mismatch = next((pair for pair in pairs if pair[0] != pair[1]), None)
        self._ledger.require(
            mismatch is None,
            Property.MACHINES_EQUAL,
            f"{machine.node} applied {len(machine.contexts)} commands up to index {applied}; expected "
            f"{len(contexts)}; first differing context (actual, expected): {mismatch}",
        )

    def _require_committed_once(self) -> None:
        """Require that an acknowledged command is in the log once, however often it was forwarded."""
        for cluster_id, payloads in self._unique_payloads.items():
            # A session's commands have a header, so their retries are not counted.
            copies = Counter(entry.payload for entry in self._ledger.cluster(cluster_id).committed)
            for payload in payloads:
                self._ledger.require(
                    copies[payload] <= 1,
                    Property.ACKNOWLEDGED,
                    f"{payload!r} was submitted once and is committed {copies[payload]} times",
                )

    def _require_source_order(self) -> None:
        """Require that the commands of each source were applied in the order in which it sent them."""
        by_source: dict[tuple[str, int], list[_Acknowledgement]] = defaultdict(list)
        for ack in self.acknowledged:
            by_source[ack.source].append(ack)
        for (name, _), acks in by_source.items():
            for earlier, later in pairwise(sorted(acks, key=lambda ack: ack.order)):
                self._ledger.require(
                    earlier.cluster_id != later.cluster_id or earlier.log_index < later.log_index,
                    Property.ACKNOWLEDGED,
                    f"{name} sent {earlier.payload!r} before {later.payload!r}, but they were applied at "
                    f"{earlier.log_index} and {later.log_index}",
                )
