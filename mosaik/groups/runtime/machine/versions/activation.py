"""The decision to put a newer machine version in force, and the gate for requests that need one.

Theory of operation
-------------------
A version may come into force once every member of the newest configuration implements it. Learners
and observers count, because they apply the log too. A member states its version in the bond
handshake, and its code cannot change without ending the bond. So only current bonds are consulted: a
member without one may have been rolled back, and blocks the activation.

A member can still be rolled back between the leader's decision and the commit. It then stops at the
``VERSION`` entry, as any node does that is too old. The migration of a `Machine` may take minutes, in which
members join and restart, so the leader decides again at its end.

The leader proposes only when it has applied everything that earlier leaders committed, and has one
proposal outstanding at most. A duplicate would be harmless, because the version never decreases.

The group's `protocol` version is recorded by the same entries, under the same rules.

**Requests.** A call of `Group.upgrade` repeats its request, and the leader answers each with its progress.
After a failed migration, only a call that the leader has not seen before starts another.

**The gate.** The version in force never decreases. A command that fits the version that this node has applied
therefore fits at any later position in the log, and passes at once.

Any other command may only seem too new, because this node has yet to apply the activation. It keeps
its place in the proposal queue while a read barrier (thesis §6.4) brings the node up to date, and is
then judged again. A refusal is thus linearizable. It does not affect the commands behind it.

A query is judged when it runs, which for a strong query is after its own barrier.
"""

import logging
from collections import deque
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from mosaik.consensus import View
from mosaik.errors import ERROR_RESULTS, ApplyError, CodecError, VersionNotInForce
from mosaik.groups.bonds.bond import Bond
from mosaik.groups.bonds.schemas import SchemaCheck
from mosaik.groups.bonds.wire import MachineInfo, UpgradeReply, UpgradeRequest
from mosaik.groups.runtime.machine.apply import Applier
from mosaik.groups.runtime.machine.kind import Leader, Upgrade
from mosaik.groups.runtime.machine.versions.protocol import GroupProtocol
from mosaik.groups.runtime.port import CorePort
from mosaik.machines.protocol.state_machine import StateMachine, internals_of
from mosaik.machines.values.copying import detach
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.ids import PeerId
from mosaik.primitives.machine_record import machine_record_codec, with_protocol
from mosaik.primitives.session_header import SessionOp, unwrap

log = logging.getLogger("mosaik.groups")

#: The most calls of `Group.upgrade` that a leader remembers, and the characters of a failure that they get.
_MAX_CALLS: Final = 1024
_MAX_REASON: Final = 2048


class VersionGate:
    """The comparison of this node's requests with the version in force."""

    def __init__(self, machine: StateMachine[Any, Any, Any], applier: Applier) -> None:
        self._machine = machine
        self._codec = Codec[Any](machine.command_type)
        self._applier = applier
        self._code = applier.code
        self._isolates_queries = internals_of(machine).isolates_queries

    @property
    def is_open(self) -> bool:
        """True if this code's version is in force, so that no request is too new."""
        return self._applier.version >= self._code.version

    def query(self, query: Any) -> Any:
        """Run a query on the machine. Raise `VersionNotInForce` if it is too new."""
        in_force, code = self._applier.version, self._code
        if in_force < code.version and (refusal := code.refusal(query, in_force)) is not None:
            raise refusal
        try:
            if not self._isolates_queries:
                return self._machine.query(query)
            return self._applier.isolation.run(self._machine.query, query)
        except ERROR_RESULTS as rejection:
            raise detach(rejection) from None

    def refusal(self, payloads: Sequence[bytes]) -> VersionNotInForce | None:
        """Return the error for the first command that is newer than the applied version, or None."""
        in_force = self._applier.version
        if in_force >= self._code.version:
            return None
        for payload in payloads:
            try:
                header, encoded = unwrap(payload)
                if header is not None and header.op is not SessionOp.COMMAND:
                    continue
                command = self._codec.decode(encoded)
            except CodecError:
                continue  # Validation reports it.
            if (refusal := self._code.refusal(command, in_force)) is not None:
                return refusal
            # Such as a list for a default of `()`. Older code would stop at the field.
            if field := self._codec.find_later_field(command, encoded, in_force):
                return VersionNotInForce(
                    f"not applied: in version {in_force}, which is in force, {field}. Leave it out, "
                    "or pass a value of its declared type"
                )
        return None


class MigrationFailure(NamedTuple):
    """The version that `Machine.migrate` did not reach, the class of its exception, and a description."""

    version: int
    error: str
    reason: str


class Activation:
    """The activation of machine versions, as one node sees it."""

    def __init__(self, port: CorePort, applier: Applier, gate: VersionGate, leader: Leader) -> None:
        self._leader = leader
        self._port = port
        self._applier = applier
        self._gate = gate
        self._code = applier.code
        self._bonds = port.bonds
        self.protocol: Final = GroupProtocol(port, applier)
        self._is_safe_mode = port.config.consensus.safe_mode
        auto_upgrade = port.config.consensus.auto_upgrade and not self._is_safe_mode
        self._own = MachineInfo(self._code.version, auto_upgrade=auto_upgrade)
        self.schemas = SchemaCheck(
            self._code.schemas,
            self._status,
            auto_upgrade=auto_upgrade,
            newest_only=internals_of(applier.machine).retires_commands,
        )
        #: The cluster and term in which this node has proposed a version, and that version.
        self._proposed = (b"", 0, 0)
        #: The protocol version in that proposal.
        self._proposed_protocol = 0
        self._was_refused = False
        self._failure: MigrationFailure | None = None
        self._seen_calls: deque[bytes] = deque(maxlen=_MAX_CALLS)
        self.replies: Final[dict[bytes, UpgradeReply | None]] = {}
        """The reply since each call's last `request_upgrade`. The caller removes its entry."""
        #: The versions and the encoded record that `initial_record` returned last.
        self._initial = ((0, 0), b"")

    @property
    def failure(self) -> MigrationFailure | None:
        """This node's last failed migration, until that is tried again or another leader's succeeds."""
        failure = self._failure
        return failure if failure and failure.version > self._applier.version else None

    def pending_version(self, view: View) -> int | None:
        """Return the version that this node is putting in force as the leader."""
        cluster_id, term, version = self._proposed
        is_own = view.is_leader and (cluster_id, term) == (view.cluster_id, view.term)
        return version if is_own and version > self._applier.version else None

    def initial_record(self) -> bytes:
        """Return the record for a new cluster: the newest versions that all bonded peers implement."""
        version = min([self._code.version, *(bond.machine.version for bond in self._bonds)])
        versions = version, self.protocol.common_to(self._bonds)
        if versions != self._initial[0]:
            self._initial = (versions, self._code.payload(*versions))
        return self._initial[1]

    def _status(self) -> tuple[bytes, int]:
        """Return the cluster id, if its log confirms this node's schema, and the version in force."""
        view, applier = self._port.view, self._applier
        if view is None or applier.mismatch or not applier.code.describes(applier.machine_record):
            return b"", applier.version
        return view.cluster_id, applier.version

    def require_compatible(self, view: View) -> None:
        """Raise `GroupMismatch` if the log or a peer has shown that this code does not fit."""
        if self._applier.mismatch and 0 < view.catch_up_index <= self._applier.applied:
            raise self._applier.mismatch
        if view.cluster_id:
            self.schemas.require_agreement(view.cluster_id)
            return
        # Check before this node joins a cluster whose log it could not apply.
        for bond in self._bonds:
            self._code.require_version(bond.machine.in_force, f"on peer {bond.remote.short}")

    def members(self, view: View) -> dict[PeerId, MachineInfo | None]:
        """Return what each member and this node implement. It is None for a member without a bond."""
        members: dict[PeerId, MachineInfo | None] = {}
        for member in view.configuration.members:
            bond = self._bonds.get(member.replica.peer)
            info = None if bond is None or bond.is_terminated else bond.machine
            members[PeerId.from_bytes(member.replica.peer)] = info
        return {**members, self._port.peer: self._own}

    def target(self, view: View) -> int:
        """Return the version that `Group.upgrade` must reach. It may be in force already."""
        in_force, members = self._applier.version, self.members(view)
        versions = {peer: info.version if info else None for peer, info in members.items()}
        known = [version for version in versions.values() if version is not None]
        if max(known) <= in_force:
            return in_force
        lagging = {peer: each for peer, each in versions.items() if (each or 0) <= in_force}
        if not lagging:
            return min(known)
        listed = ", ".join(
            f"{peer.short} " + (f"runs version {version}" if version else "is not connected")
            for peer, version in lagging.items()
        )
        raise VersionNotInForce(
            f"version {in_force} stays in force, because {listed}. Start those members with the "
            "new code, or remove them from the group"
        )

    def is_current(self, view: View) -> bool:
        """Return True if this node leads, and no record that it has not applied can be in its log."""
        cluster_id, term, version = self._proposed
        is_pending = (cluster_id, term) == (view.cluster_id, view.term) and (
            version > self._applier.version
            or self._proposed_protocol > self._applier.protocol
            or not self._is_recorded()
        )
        is_caught_up = 0 < view.catch_up_index <= self._applier.applied
        is_running = view.is_leader and view.bootstrapped and self._applier.is_readable
        return is_running and is_caught_up and not is_pending

    def _is_recorded(self) -> bool:
        return not self._code.can_complete(self._applier.machine_record)

    def check_forwarded(self, payloads: Sequence[bytes]) -> None:
        """At the leader, raise `CodecError` for a command that is certainly too new.

        The sender may have applied an activation before this node has. In doubt, its own check counts.
        """
        refusal, view = self._gate.refusal(payloads), self._port.view
        if refusal is not None and view is not None and self.is_current(view):
            raise CodecError(str(refusal))

    def request_upgrade(self, call: bytes) -> None:
        """Ask the leader, which may be this node, to activate the version that all members run."""
        view = self._port.view
        bond = self._port.bonds.get(view.leader.peer) if view and view.leader else None
        if bond is not None:
            self.replies[call] = None
            bond.send(UpgradeRequest(call))
        else:
            self.replies[call] = self._answer(call)

    def on_message(self, bond: Bond, message: UpgradeRequest | UpgradeReply) -> None:
        if isinstance(message, UpgradeRequest):
            if (reply := self._answer(message.call)) is not None:
                bond.send(reply)
        elif message.call in self.replies:
            self.replies[message.call] = message

    def _answer(self, call: bytes) -> UpgradeReply | None:
        view = self._port.view
        if view is None or not view.is_leader:
            return None
        if call not in self._seen_calls:
            self._seen_calls.append(call)
            self._failure = None
        refusal = ""
        leader = self._port.peer.short
        if self._is_safe_mode:
            refusal = f"the leader {leader} is in safe mode. Restart the nodes without safe_mode"
        elif failure := self.failure:
            refusal = f"{failure.reason}. The log of {leader} has the traceback. Deploy a fix"
        else:
            self.poll(is_requested=True)
        is_underway = self.pending_version(view) is not None
        return UpgradeReply(call, self._applier.version, is_underway, refusal)

    def poll(self, *, is_requested: bool = False) -> None:
        """At the leader, append a record if one is due. A request overrides ``auto_upgrade``."""
        view, was_refused, self._was_refused = self._port.view, self._was_refused, False
        # Leave a retry to a later turn, or a leadership transfer would refuse it in a busy loop.
        if view is None or not view.is_leader or was_refused:
            return
        in_force, is_recorded = self._applier.version, self._is_recorded()
        is_newest = in_force == self._code.version and self.protocol.is_newest
        if (is_newest and is_recorded) or not self.is_current(view):
            return
        members = self.members(view).values()
        bonded = [info for info in members if info is not None]
        if len(bonded) < len(members):
            return
        version = in_force
        if is_requested or (not self.failure and all(info.auto_upgrade for info in bonded)):
            version = max(in_force, min(info.version for info in bonded))
        protocol = self.protocol.to_record()
        if version > in_force or not is_recorded:
            record = self._code.payload(version, protocol)
        elif protocol > self._applier.protocol:
            # Code of a later version could not rebuild all that the record in force holds.
            raised = with_protocol(self._applier.machine_record, protocol)
            record = machine_record_codec.encode(raised)
        else:
            return
        self._proposed = (view.cluster_id, view.term, version)
        self._proposed_protocol = protocol
        self._leader.upgrade(
            Upgrade(version, record, self._on_refused, self._on_migration_failed, self._confirm)
        )

    def _on_migration_failed(self, error: ApplyError) -> None:
        _, _, version = self._proposed
        self._proposed = (b"", 0, 0)
        kind = type(error.__cause__).__name__
        self._failure = MigrationFailure(version, kind, str(error)[:_MAX_REASON])
        message = "%s: %s. Version %d stays in force. Deploy a fix, or call upgrade() to try again"
        log.error(message, self._port.name, error, self._applier.version, exc_info=error.__cause__)

    def _confirm(self) -> bool:
        """Return True if every member still runs the proposed version. Otherwise withdraw that."""
        view = self._port.view
        assert view is not None
        _, _, version = self._proposed
        members = self.members(view).items()
        lagging = [peer.short for peer, info in members if info is None or info.version < version]
        is_spoken = self.protocol.to_record() >= self._proposed_protocol
        if lagging or not is_spoken:
            self._proposed = (b"", 0, 0)
        if lagging and version > self._applier.version:
            message = (
                "%s: the migration to version %d is discarded. Disconnected or with older code: %s"
            )
            log.warning(message, self._port.name, version, ", ".join(lagging))
        return is_spoken and not lagging

    def _on_refused(self) -> None:
        self._proposed = (b"", 0, 0)  # It was not appended, so allow another proposal.
        self._was_refused = True
