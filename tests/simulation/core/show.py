"""Compact text for messages, writes and results, used in traces and transcripts."""

from collections.abc import Callable
from typing import Any, Final

from mosaik.consensus import Accepted, Done, ReadReady, Refused
from mosaik.consensus import messages as m
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import SnapshotRef, WriteBatch
from mosaik.primitives.membership import Configuration, Replica, Role, configuration_codec
from mosaik.primitives.run import Entries, decode_runs

__all__ = ["Names", "Show"]


class Names:
    """Short names for replicas and clusters.

    `n1` is a peer, `n1.2` its incarnation 2, and `n1'` its second store. Clusters are named `A`,
    `B` and so on, in order of first appearance.
    """

    def __init__(self) -> None:
        self.peers: dict[bytes, str] = {}
        self._stores: dict[bytes, list[bytes]] = {}
        self._clusters: dict[bytes, str] = {}

    def cluster_id(self, cluster_id: bytes) -> str:
        if not cluster_id:
            return "-"
        return self._clusters.setdefault(cluster_id, chr(ord("A") + len(self._clusters) % 26))

    def replica(self, replica: Replica | None) -> str:
        if replica is None:
            return "none"
        stores = self._stores.setdefault(replica.peer, [])
        if replica.store not in stores:
            stores.append(replica.store)
        incarnation = f".{replica.incarnation}" if replica.incarnation else ""
        return f"{self.peers[replica.peer]}{incarnation}" + "'" * stores.index(replica.store)


class Show:
    """A formatter that uses these short names."""

    def __init__(self, names: Names) -> None:
        self.names = names

    # -- entries ------------------------------------------------------------------------------------

    def configuration(self, configuration: Configuration) -> str:
        names = [
            self.names.replica(member.replica) + ("" if member.role is Role.VOTER else "?")
            for member in configuration.members
        ]
        return f"({' '.join(names)})"

    def entry(self, entry: Entry[Any]) -> str:
        text = f"{entry.index}:{entry.kind.name.lower()}"
        if entry.kind is EntryKind.CONFIG:
            text += self.configuration(configuration_codec.decode(entry.payload))
        elif entry.kind is EntryKind.COMMAND:
            text += f"({entry.payload.decode(errors='replace')})"
        elif entry.kind is EntryKind.ABANDON:
            text += f"({self.names.cluster_id(entry.payload)})"
        return f"{text}/t{entry.term}"

    def snapshot(self, snapshot: SnapshotRef) -> str:
        last, (_, configuration) = snapshot.last_included, snapshot.metadata.configs[-1]
        return f"snapshot {last.index}/t{last.term}{self.configuration(configuration)}"

    def batch(self, batch: WriteBatch[Any]) -> str:
        """Describe what a write changes."""
        parts: list[str] = []
        hard = batch.hard_state
        if hard is not None:
            vote = f" vote={self.names.replica(hard.voted_for)}" if hard.voted_for else ""
            incarnation = f" incarnation={hard.incarnation}" if hard.incarnation else ""
            quarantine = " quarantine" if hard.quarantine else ""
            parts.append(
                f"{self.names.cluster_id(hard.cluster_id)} t{hard.term}{vote}{incarnation}{quarantine}"
            )
        if batch.reset_to is not None:
            parts.append(f"reset to {batch.reset_to.index}" if batch.reset_to.index else "reset")
        if batch.truncate_from is not None:
            parts.append(f"truncate {batch.truncate_from}..")
        parts.extend(self.entry(entry) for entry in batch.entries)
        if batch.snapshot is not None:
            parts.append(self.snapshot(batch.snapshot))
        if batch.prune_to is not None:
            parts.append(f"prune ..{batch.prune_to}")
        return ", ".join(parts) or "nothing"

    # -- answers ------------------------------------------------------------------------------------

    def answer(self, answer: Accepted | Refused | ReadReady | Done) -> str:
        match answer:
            case Accepted():
                return f"accepted at {answer.first} in t{answer.term}"
            case Refused():
                hint = f" (leader {self.names.replica(answer.leader)})" if answer.leader else ""
                return f"refused: {answer.reason}{hint}"
            case ReadReady():
                return f"may read at {answer.index}"
            case Done():
                return "done"

    # -- messages -----------------------------------------------------------------------------------

    def body(self, body: m.AnyBody) -> str:
        describe = _BODIES.get(type(body))
        return f"{type(body).__name__}{describe(self, body) if describe else ''}"


def _status(show: Show, body: m.Status) -> str:
    bootstrapped = " bootstrapped" if body.bootstrapped else ""
    leader = f" leader={show.names.replica(body.leader)}" if body.leader else ""
    return f" {body.phase.name.lower()} t{body.term} last={body.last.index}{bootstrapped}{leader}"


def _append(show: Show, body: m.AppendEntries) -> str:
    entries = " ".join(show.entry(entry) for entry in Entries[Any](decode_runs(body.entries)))
    previous = f"{body.prev_log.index}/t{body.prev_log.term}"
    return f" t{body.term} after {previous} [{entries}] commit={body.leader_commit}"


def _append_reply(show: Show, body: m.AppendEntriesReply) -> str:
    del show
    if body.success:
        return f" t{body.term} match={body.match_index}"
    return f" t{body.term} refused, try {body.hint.index}/t{body.hint.term}"


def _vote(show: Show, body: m.RequestVote) -> str:
    del show
    kind = " pre" if body.pre_vote else " forced" if body.forced else ""
    return f"{kind} t{body.term} last={body.last.index}/t{body.last.term}"


def _vote_reply(show: Show, body: m.RequestVoteReply) -> str:
    del show
    reason = f" ({body.reason})" if body.reason else ""
    return f"{' pre' if body.pre_vote else ''} t{body.term} {body.vote.name.lower()}{reason}"


def _bootstrap_request(show: Show, body: m.BootstrapRequest) -> str:
    cancel = " cancel" if body.cancel else ""
    initial_voters = show.configuration(body.proposal.initial_config)
    return f" {show.names.cluster_id(body.proposal.cluster_id)}{initial_voters}{cancel}"


def _bootstrap_reply(show: Show, body: m.BootstrapReply) -> str:
    return f" {show.names.cluster_id(body.cluster_id)} {body.verdict.name.lower()}"


def _info(show: Show, body: m.ClusterInfo) -> str:
    confirmed = " confirmed" if body.confirmed else ""
    return f" {show.names.cluster_id(body.cluster_id)} commands={body.commands.name.lower()}{confirmed}"


def _join_reply(show: Show, body: m.JoinReply) -> str:
    return f" at {body.index}" if body.index else f" no: {body.reason}"


def _leave(show: Show, body: m.LeaveRequest) -> str:
    return f" {show.names.replica(body.replica)}"


def _leave_reply(show: Show, body: m.LeaveReply) -> str:
    gone = f" {show.names.replica(body.replica)}"
    return f"{gone} at {body.index}" if body.index else f"{gone} no: {body.reason}"


def _rolled_back(show: Show, body: m.RolledBack) -> str:
    del show
    return f" acked={body.acked.index}/t{body.acked.term} incarnation={body.incarnation}"


def _abandoned(show: Show, body: m.AbandonedNotice) -> str:
    return f" {show.names.cluster_id(body.cluster_id)} into {show.names.cluster_id(body.successor)}"


_BODIES: Final[dict[type, Callable[[Show, Any], str]]] = {
    m.Status: _status,
    m.AppendEntries: _append,
    m.AppendEntriesReply: _append_reply,
    m.InstallSnapshot: lambda show, body: f" t{body.term} {show.snapshot(body.snapshot)}",
    m.RequestVote: _vote,
    m.RequestVoteReply: _vote_reply,
    m.BootstrapRequest: _bootstrap_request,
    m.BootstrapReply: _bootstrap_reply,
    m.ClusterInfo: _info,
    m.JoinReply: _join_reply,
    m.LeaveRequest: _leave,
    m.LeaveReply: _leave_reply,
    m.RolledBack: _rolled_back,
    m.AbandonedNotice: _abandoned,
    m.ReadIndex: lambda show, body: f" t{body.term}",
    m.ReadIndexReply: lambda show, body: f" index={body.index}",
}
