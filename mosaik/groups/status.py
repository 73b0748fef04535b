"""The reports that `Group.inspect` returns."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec

from mosaik.groups.config import ConsensusConfig
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.primitives.membership import Timeouts

__all__ = [
    "GroupReport",
    "LogReport",
    "MemberReport",
    "SnapshotReport",
    "TransferReport",
    "build_report",
    "snapshot_report",
]


class MemberReport(msgspec.Struct, frozen=True, kw_only=True):
    """One member of the group's latest configuration.

    Attributes:
        peer: The member's peer id, in hex.
        store: The id of its store, in hex.
        incarnation: Its incarnation number. Peer, store and incarnation together identify a
            replica.
        role: ``"voter"`` or ``"learner"``.
        volatile: True if the member loses its log when its process ends.
        bonded: True if the member is this node or is connected to it.
        is_leader: True if this node considers the member the leader.
        machine_version: The version of its code, or None if it is not connected.
    """

    peer: str
    store: str
    incarnation: int
    role: str
    volatile: bool = False
    bonded: bool
    is_leader: bool
    machine_version: int | None = None


class LogReport(msgspec.Struct, frozen=True, kw_only=True):
    """The group's log and the store that holds it.

    Attributes:
        url: The store's URL.
        engine: The name of the storage engine.
        sync: The store's sync mode.
        capabilities: The store's capabilities, such as the failures that it survives.
        settings: The engine's effective settings, as read back from it.
        pruned_index: The index of the last pruned entry, or 0.
        last_index: The index of the last entry.
        suspect: The first and last index of the suspect tail, or None. These entries are unreadable
            and may have been acknowledged.
    """

    url: str
    engine: str
    sync: str
    capabilities: tuple[str, ...]
    settings: Mapping[str, str]
    pruned_index: int
    last_index: int
    suspect: tuple[int, int] | None


class SnapshotReport(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of this node.

    Attributes:
        index: The index of the last entry that it includes.
        term: The term of that entry.
        size: Its stored size in bytes.
        name: Its name in the snapshot store.
        url: The URL of the snapshot store. Empty if the node has none.
    """

    index: int
    term: int
    size: int
    name: str
    url: str


class TransferReport(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot that this node is receiving or sending.

    Attributes:
        direction: ``"download"`` or ``"upload"``.
        peer: The id of the other node, in hex.
        index: The index of the last entry that the snapshot includes.
        size: The snapshot's stored size in bytes.
        transferred: The bytes that have been transferred.
    """

    direction: Literal["download", "upload"]
    peer: str
    index: int
    size: int
    transferred: int


class GroupReport(msgspec.Struct, frozen=True, kw_only=True):
    """This node's view of a group at one moment.

    Attributes:
        group: The group id, in hex.
        components: The inputs of the group id other than the key; see `GroupConfig`.
        settings: The values in force of the parameters that `Group.reconfigure` changes. Durations
            are in seconds.
        cluster_id: The id of the cluster, which is one bootstrap of the group, in hex. Empty until
            this node belongs to one.
        bootstrapped: True once the cluster's bootstrap is complete, so that it accepts commands.
        online: True if a leader is known and this node has caught up; see `When.online`.
        cluster_lost: True if a majority of a volatile group lost the log. Writes are then refused.
        quarantined: True if this node's store was rolled back. The node then takes no part in the
            group.
        role: ``"follower"``, ``"pre-candidate"``, ``"candidate"`` or ``"leader"``.
        leader: The leader's peer id in hex, or None if no leader is known.
        term: The current term.
        commit_index: The highest index known to be committed.
        applied: The index of the last applied entry.
        last_index: The index of the last entry in the log, committed or not.
        machine_version: The machine version in force after the last applied entry.
        kind: ``"durable"`` or ``"volatile"``, as decided at bootstrap. None until this node has a
            configuration.
        members: The members of the latest configuration.
        bonds: The ids of the connected peers, in hex.
        refused: The number of bonds that this node refused or ended, by close reason; see
            `Bonds.refused`.
        log: The log and its store, or None while the store is not open.
        snapshot: The newest snapshot that the log records, or None.
        restoring: True while the state machine is being restored from a snapshot.
        transfers: The snapshots that this node is receiving or sending.
        diverged: The members whose state differed from this node's when the two were last compared:
            the log index of that comparison, by peer id in hex. See `StateMachine.state_digest`.
    """

    group: str
    components: Mapping[str, str]
    settings: Mapping[str, int | float] = {}
    cluster_id: str
    bootstrapped: bool
    online: bool
    cluster_lost: bool
    quarantined: bool
    role: str
    leader: str | None
    term: int
    commit_index: int
    applied: int
    last_index: int
    machine_version: int = 1
    kind: Literal["durable", "volatile"] | None = None
    members: tuple[MemberReport, ...]
    bonds: tuple[str, ...]
    refused: Mapping[str, int]
    log: LogReport | None
    snapshot: SnapshotReport | None = None
    restoring: bool = False
    transfers: tuple[TransferReport, ...] = ()
    diverged: Mapping[str, int] = {}


def snapshot_report(snapshot: SnapshotRef, url: str) -> SnapshotReport:
    """Return the report of a snapshot in the store at ``url``."""
    term, index, _ = snapshot.last_included
    return SnapshotReport(index=index, term=term, size=snapshot.size, name=snapshot.name, url=url)


async def build_report(running: RunningGroup) -> GroupReport:
    """Build the report of a running group. Raise `StorageUnavailable` if its store is not open."""
    log = await _log_report(running)
    view = running.driver.view
    if view is None:
        raise running.store_unavailable()
    peers = {bond.remote for bond in running.bonds}
    versions = {bytes(bond.remote): bond.machine.version for bond in running.bonds}
    versions[running.node.peer] = running.driver.applier.code.version
    members = tuple(
        MemberReport(
            peer=member.replica.peer.hex(),
            store=member.replica.store.hex(),
            incarnation=member.replica.incarnation,
            role=member.role.name.lower(),
            volatile=member.volatile,
            bonded=member.replica.peer in peers or member.replica.peer == running.node.peer,
            is_leader=member.replica == view.leader,
            machine_version=versions.get(member.replica.peer),
        )
        for member in view.configuration.members
    )
    inventory = running.driver.snapshots.inventory
    snapshot_url = inventory.archive.store.url if inventory is not None else ""
    return GroupReport(
        group=running.config.group_id.hex(),
        components=running.config.components,
        settings=_settings_report(running.driver.consensus),
        cluster_id=view.cluster_id.hex(),
        bootstrapped=view.bootstrapped,
        online=running.state.online.value,
        cluster_lost=view.lost,
        quarantined=view.quarantined,
        role=view.role,
        leader=view.leader.peer.hex() if view.leader else None,
        term=view.term,
        commit_index=running.state.commit_index,
        applied=running.driver.applier.applied,
        last_index=view.last_index,
        machine_version=running.driver.applier.version,
        kind=("durable" if view.configuration.durable else "volatile") if members else None,
        members=members,
        bonds=tuple(sorted(peer.hex() for peer in peers)),
        refused=dict(running.bonds.refused),
        log=log,
        snapshot=snapshot_report(view.snapshot, snapshot_url) if view.snapshot else None,
        restoring=running.driver.applier.is_suspended,
        transfers=_transfer_reports(running),
        diverged={
            peer.hex(): index
            for peer, index in running.driver.digests.diverged.items()
            if view.configuration.of_peer(peer) is not None
        },
    )


def _settings_report(consensus: ConsensusConfig) -> dict[str, int | float]:
    return {name: getattr(consensus, name) for name in (*Timeouts.__struct_fields__, "max_voters")}


def _transfer_reports(running: RunningGroup) -> tuple[TransferReport, ...]:
    transfers = running.driver.transfers
    download = transfers.download
    return tuple(
        TransferReport(
            direction="download" if each is download else "upload",
            peer=each.peer.hex(),
            index=each.snapshot.last_included.index,
            size=each.snapshot.size,
            transferred=each.offset,
        )
        for each in (download, *transfers.uploader.uploads.values())
        if each is not None
    )


async def _log_report(running: RunningGroup) -> LogReport:
    opened = running.opened
    if opened is None:
        raise running.store_unavailable()
    described = opened.describe()
    log = opened.storage

    def read() -> LogReport:
        suspect = log.suspect
        return LogReport(
            url=described.url,
            engine=described.engine,
            sync=described.sync,
            capabilities=tuple(sorted(described.capabilities)),
            settings=described.settings,
            pruned_index=log.last_pruned.index,
            last_index=log.last_id.index,
            suspect=(suspect.start, suspect.end) if suspect else None,
        )

    return await opened.call(read)
