"""A reference implementation of command application, independent of the production applier."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from mosaik.consensus import advance_metadata, starts_cluster
from mosaik.machines import Map
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import SnapshotMetadata
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import SessionHeader, SessionOp, unwrap
from mosaik.replica.sessions.idempotency import SESSION_MS, limits_after
from mosaik.replica.sessions.purge_state import Begin, step_codec
from tests.simulation.checks.reference_keys import Decision, ReferenceKeys, Verdict
from tests.simulation.checks.versions import newest_spec

__all__ = ["REJECTED_KEY", "ReferenceMap", "ReferenceSessions"]

#: The map's key whose commands are rejected.
REJECTED_KEY: Final = "rejected"


class ReferenceMap:
    """Every state that a map passes through when a committed log is applied to it.

    Attributes:
        results: The result of each applied command, by log index. That of a rejection is a tuple.
        positions: The cursor, timestamp in milliseconds, checksum and machine version of each
            applied command.
    """

    def __init__(self, committed: Sequence[Entry[Any]]) -> None:
        machine: Map[str, int] = Map(str, int)
        decode = msgspec.msgpack.Decoder(machine.command_type).decode
        self.results: dict[int, Any] = {}
        self.positions: list[tuple[Cursor, int, int, int]] = []
        sessions = self.sessions = ReferenceSessions()
        #: By key: the index of each command on it, and the value after that command.
        self._versions: dict[str, list[tuple[int, int | None]]] = defaultdict(lambda: [(0, None)])
        spec, metadata = MachineSpec(), SnapshotMetadata()
        for entry in committed:
            if entry.kind is not EntryKind.COMMAND:
                if starts_cluster(metadata, entry.index):
                    sessions.start_cluster(entry.time_ms)
                metadata = advance_metadata(metadata, entry)
                sessions.keys.change_limits(limits_after(metadata), entry.time_ms)
                spec = newest_spec([entry], spec)
                continue
            header, payload = unwrap(entry.payload)
            if header is not None and not sessions.admit(header, entry.index, entry.time_ms):
                continue
            self.positions.append((entry.cursor, entry.time_ms, entry.checksum, spec.version))
            command: Any = decode(payload)
            if command.key == REJECTED_KEY:
                self.results[entry.index] = "Rejected", command.value
                continue
            apply: Callable[..., Any] = machine.apply
            self.results[entry.index] = apply(command, None)
            value = machine.query(Map.Get(command.key))
            self._versions[command.key].append((entry.index, value))

    def values_between(self, key: str, low: int, high: int) -> list[int | None]:
        """Return the values that a key had at the applied indexes from `low` to `high`."""
        versions = self._versions[key]
        start = max(position for position, (index, _) in enumerate(versions) if index <= low)
        return [value for index, value in versions[start:] if index <= max(low, high)]

    def state_at(self, applied_index: int) -> dict[str, int]:
        """Return the content of the map at an applied index."""
        state: dict[str, int] = {}
        for key, versions in self._versions.items():
            latest = [value for index, value in versions if index <= applied_index][-1]
            if latest is not None:
                state[key] = latest
        return state


class ReferenceSessions:
    """A simple session table. A run opens few sessions, so they expire by age and never by count.

    Attributes:
        decisions: By log index, that about each command with a key for which its sender still waits.
        purges: The log index at which each purge began.
    """

    def __init__(self) -> None:
        self.keys: Final = ReferenceKeys()
        self.decisions: Final[dict[int, Decision]] = {}
        self.purges: Final[list[int]] = []
        #: The entries that send an unanswered command again, and whose key is no longer in force.
        self.resent_after_expiry: Final = set[int]()
        self._epoch = self._horizon = 0
        #: By session: the epoch at which it began, its last use, and its highest finished number.
        self._sessions: dict[int, tuple[int, int, int]] = {}
        #: By session and sequence number: the decision that has used up that number.
        self._unanswered: Final = defaultdict[int, dict[int, Decision]](dict)

    def start_cluster(self, time_ms: int) -> None:
        self._sessions.clear()
        self._epoch = self._horizon = max(self._epoch + 1, time_ms << 20)

    def admit(self, header: SessionHeader, index: int, time_ms: int) -> bool:
        """Process a session entry. Return whether its command is applied."""
        if header.op is SessionOp.PURGE:
            if isinstance(step_codec.decode(header.change), Begin):
                self.purges.append(index)
            return False
        if header.session not in self._sessions:
            if not self._horizon <= header.epoch <= self._epoch:
                return False
            self._sessions[header.session] = self._epoch, time_ms, 0
            self._epoch += 1
        began, _, finished = self._sessions[header.session]
        finished = max(finished, header.first_unanswered - 1)
        is_command = header.op in (SessionOp.COMMAND, SessionOp.REPEAT)
        is_next = is_command and header.sequence == finished + 1
        if header.op is SessionOp.REPEAT and not header.key:
            is_next = False  # Without a first attempt, it has no command to apply.
        self._sessions[header.session] = began, time_ms, finished + is_next
        # A forward jump of the leader's clock ages every session and key.
        for session, (began, last_used, _) in list(self._sessions.items()):
            if time_ms - last_used > SESSION_MS:
                del self._sessions[session]
                self._horizon = max(self._horizon, began + 1)
        unanswered = self._unanswered[header.session]
        for sequence in [each for each in unanswered if each < header.first_unanswered]:
            del unanswered[sequence]
        if is_command and header.sequence in unanswered:
            self.decisions[index] = unanswered[header.sequence]
            if self.keys.live_use(header, time_ms) is None:
                self.resent_after_expiry.add(index)
        if not is_next or not header.key:
            return is_next
        decision = self.decisions[index] = self.keys.decide(header, index, time_ms)
        unanswered[header.sequence] = decision
        if decision.verdict is Verdict.SEND_AGAIN:
            self._free_number(header)
        return decision.verdict is Verdict.NEW

    def take_back(self, header: SessionHeader, index: int) -> None:
        """Free the sequence number and the key of the command that was admitted last."""
        self._free_number(header)
        self.release_key(header)
        self.decisions.pop(index, None)

    def release_key(self, header: SessionHeader) -> None:
        """Forget the idempotency key, if any, of the command that was admitted last."""
        if header.key:
            self.keys.release_last()

    def _free_number(self, header: SessionHeader) -> None:
        began, last_used, finished = self._sessions[header.session]
        self._sessions[header.session] = began, last_used, finished - 1
        self._unanswered[header.session].pop(header.sequence, None)
