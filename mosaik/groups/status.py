"""What a running group shows to its operator: where it stands, and its log as a backup.

Both read through the store's own thread, between the node's writes. A backup holds the log up to what was
committed when it began: that never changes, so the slices that it is read in make up one state.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec

from mosaik.groups.runtime.lifecycle import RunningGroup

__all__ = ["GroupReport", "LogReport", "MemberReport", "report_on"]


class MemberReport(msgspec.Struct, frozen=True, kw_only=True):
    """A member of the newest configuration.

    Attributes:
        peer: its id, in hex.
        store, life: which replica of that peer it is.
        role: ``voter`` or ``learner``.
        volatile: it loses its log when its process ends.
        bonded: whether this node can speak to it; true for itself.
        leads: whether it leads, as far as this node knows.
    """

    peer: str
    store: str
    incarnation: int
    role: str
    volatile: bool = False
    bonded: bool
    is_leader: bool


class LogReport(msgspec.Struct, frozen=True, kw_only=True):
    """The log of a group in its opened store.

    Attributes:
        url, engine, sync: of the store.
        capabilities: what it claims to survive.
        settings: the engine's own, read back from it.
        pruned, last: what was pruned last, and the last index.
        suspect: first and last index of a damaged tail, if there is one.
    """

    url: str
    engine: str
    sync: str
    capabilities: tuple[str, ...]
    settings: Mapping[str, str]
    pruned_index: int
    last_index: int
    suspect: tuple[int, int] | None


class GroupReport(msgspec.Struct, frozen=True, kw_only=True):
    """Where a group stands on this node.

    Attributes:
        group: its id, in hex.
        parts: what the id is made of besides the key.
        history: the history that it is in; empty before there is one.
        founded, lost, quarantined: see `mosaik.consensus.View`.
        online: a leader is known and this node has caught up; see `When.online`.
        role: follower, pre-candidate, candidate or leader.
        leader: the leader's id, if it is known.
        term, committed, applied, last: where the log stands; ``last`` need not be committed.
        kind: ``durable`` or ``volatile``, as chosen at bootstrap; None until this node has a configuration.
        members: the newest configuration.
        bonds: ids of the peers that this node can speak to.
        refused: how many bonds this node refused or ended, by the close reason's name; see `Bonds.refused`.
        log: the store; None while it is not open.
    """

    group: str
    components: Mapping[str, str]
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
    kind: Literal["durable", "volatile"] | None = None
    members: tuple[MemberReport, ...]
    bonds: tuple[str, ...]
    refused: Mapping[str, int]
    log: LogReport | None


async def report_on(running: RunningGroup) -> GroupReport:
    """Where the group stands.

    Raises:
        StorageUnavailable: its store is not open.
    """
    log = await _log_report(running)
    view = running.driver.view
    if view is None:
        raise running.store_unavailable()
    peers = {bond.remote for bond in running.bonds}
    members = tuple(
        MemberReport(
            peer=member.replica.peer.hex(),
            store=member.replica.store.hex(),
            incarnation=member.replica.incarnation,
            role=member.role.name.lower(),
            volatile=member.volatile,
            bonded=member.replica.peer in peers or member.replica.peer == running.node.peer,
            is_leader=member.replica == view.leader,
        )
        for member in view.configuration.members
    )
    return GroupReport(
        group=running.config.group_id.hex(),
        components=running.config.components,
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
        kind=("durable" if view.configuration.durable else "volatile") if members else None,
        members=members,
        bonds=tuple(sorted(peer.hex() for peer in peers)),
        refused=dict(running.bonds.refused),
        log=log,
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
