"""The leader's work: send entries, count acknowledgements, commit (thesis §3.5, §3.6, §6.2).

Theory of operation
-------------------
After each step that changed something, `broadcast` sends every member what it lacks: new entries in
the order of the log, a window of messages ahead of their acknowledgements, and the commit index when
it rose. A message names the entry before its own by term, index *and* checksum. Entries that have left
memory are fetched from the store; until they arrive, that member waits.

An entry is committed once a majority of the voters of the newest configuration *in the log* holds it
and it is of the leader's own term; older ones commit with it and never by counting (thesis §3.6.2).
The leader counts itself only as far as its own disk is.

Every message carries the number of a *round*, which the reply echoes. A round that a majority has
answered proves that no other leader existed when the round began; check-quorum and reads use that.
"""

from __future__ import annotations

from typing import Any

from mosaik.consensus.effects import EventKind, Fetch
from mosaik.consensus.faults import rollback as acked_positions
from mosaik.consensus.inputs import Fetched
from mosaik.consensus.membership import bootstrap as genesis
from mosaik.consensus.membership import merge as histories
from mosaik.consensus.membership import reconfigure as changes
from mosaik.consensus.messages import AppendEntries, AppendEntriesReply
from mosaik.consensus.raft import read_index as reads
from mosaik.consensus.state.core import GREETING, Core, Standing, status_of
from mosaik.consensus.state.progress import Progress
from mosaik.consensus.state.quorum import committed_index, has_majority
from mosaik.primitives.entry import Entry, EntryKind, join_sealed
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor

__all__ = [
    "advance_commit",
    "become_leader",
    "broadcast",
    "heartbeat",
    "holders",
    "is_there",
    "on_append_reply",
    "on_busy",
    "on_fetched",
    "quorum_heard",
    "start_round",
]


def become_leader(core: Core) -> None:
    """Takes office: nothing is known of the others yet, and the term starts with an entry of its own."""
    core.standing = Standing.LEADER
    core.leader = core.me
    core.led = core.term
    core.clock.take_office(core.me, core.configuration.voters, core.log.last_time_ms)
    core.led_since = core.quorum_confirmed = core.now
    core.election_due = float("inf")
    core.heartbeat_due = core.now + core.parameters.heartbeat_interval
    core.hurry_until = float("-inf")
    core.regain_quorum()
    core.round_times = {}
    core.log_end_before = core.log.last_index + 1
    core.joiners = {}
    core.failed_heirs = {}
    core.progress = {}
    refresh_members(core)
    core.announce()
    if core.log.last_index == 1 and not core.bootstrapped:
        # A history of one entry is an attempt, and gets Founded or Dissolve instead of a no-op.
        genesis.lead(core)
    else:
        core.append(EntryKind.NOOP, [b""])
    start_round(core)


def refresh_members(core: Core) -> None:
    """Keeps a `Progress` for every other member of the newest configuration, and for nobody else."""
    members = [member.replica for member in core.configuration.members]
    for replica in members:
        if replica != core.me and replica not in core.progress:
            core.progress[replica] = Progress(next=core.log.last_index + 1, heard=core.now)
    for replica in [known for known in core.progress if known not in members]:
        del core.progress[replica]


# -- sending ----------------------------------------------------------------------------------------


def start_round(core: Core) -> int:
    """Begins a round: speaks to every member, and remembers when."""
    core.round += 1
    core.round_times[core.round] = core.now
    for replica, progress in core.progress.items():
        if core.bonded(replica):
            _send_next(core, replica, progress, even_empty=True)
    _confirm(core)
    return core.round


def broadcast(core: Core) -> None:
    """Sends every member the entries it lacks, and the commit index if it rose."""
    core.broadcast_due = False
    for replica, progress in core.progress.items():
        if not core.bonded(replica):
            continue
        while _send_next(core, replica, progress, even_empty=False):
            pass
        if progress.streaming and progress.sent_commit < min(core.commit, progress.next - 1):
            _send_next(core, replica, progress, even_empty=True)


def _send_next(core: Core, replica: Replica, progress: Progress, *, even_empty: bool) -> bool:
    """Sends one message; tells whether it carried entries and more may follow at once."""
    previous = _anchor_before(core, progress)
    if previous is None:
        # The place where the logs join has left memory. A heartbeat still has to go out, so it names
        # our last entry instead: the answer then says where the other log ends.
        _fetch(core, progress)
        if even_empty:
            _send(core, replica, progress, core.log.last, [])
        return False
    entries = _next_entries(core, progress)
    if not entries and not even_empty:
        return False
    size = _send(core, replica, progress, previous, entries)
    return bool(entries) and progress.sent(entries[-1].index, size)


def _next_entries(core: Core, progress: Progress) -> list[Entry[Any]]:
    """What may be sent to a member now; asks the store when it has left memory."""
    if progress.probing or progress.fetching or _window_is_full(core, progress):
        return []
    if progress.next > core.log.last_index:
        return []
    run = core.log.run(progress.next, core.parameters.message_bytes)
    if run is None:
        _fetch(core, progress)
        return []
    return run


def _window_is_full(core: Core, progress: Progress) -> bool:
    """Whether a member has to answer first. Of long entries fewer are under way: else it is cut off for what
    waits for it here, and all of that goes out again."""
    window, size = core.parameters.window, core.parameters.message_bytes
    return len(progress.outstanding) >= window or progress.under_way >= window * size


def _send(
    core: Core, replica: Replica, progress: Progress, previous: LogId, entries: list[Entry[Any]]
) -> int:
    """Sends one message; answers its bytes of entries."""
    progress.sent_commit = min(core.commit, entries[-1].index if entries else previous.index)
    sealed = join_sealed(entries)
    core.send(
        replica,
        AppendEntries(
            term=core.term,
            prev_log=previous,
            entries=sealed,
            leader_commit=core.commit,
            round=core.round,
            acked_positions=acked_positions.told(core) if not entries else (),
            time_ms=core.clock.read(core.log.last_time_ms),
        ),
    )
    return len(sealed)


def _anchor_before(core: Core, progress: Progress) -> LogId | None:
    """The entry before the next one to send, as far as memory knows its checksum."""
    index = progress.next - 1
    if progress.joint is not None and progress.joint.index == index:
        return progress.joint
    term = core.log.term_at(index)
    checksum = core.log.checksum_at(index) if index else 0
    if term is None or checksum is None:
        return None
    return LogId(term, index, checksum)


def _fetch(core: Core, progress: Progress) -> None:
    """Asks the store for entries that have left memory, or first for the one before them."""
    if progress.fetching:
        return
    first = progress.next
    if _anchor_before(core, progress) is None:
        first -= 1
    progress.fetching = first
    limit = core.parameters.message_bytes
    core.effects.fetch.append(Fetch(first, core.log.stable, limit))


def on_fetched(core: Core, fetched: Fetched) -> None:
    """Sends what the store returned to every member that waited for it."""
    for replica, progress in core.progress.items():
        if progress.fetching != fetched.first:
            continue
        progress.fetching = 0
        core.broadcast_due = True
        run = [entry for entry in fetched.entries if core.log.term_at(entry.index) == entry.term]
        if run and run[0].index == progress.next - 1:
            before = run.pop(0)
            progress.joint = LogId(before.term, before.index, before.checksum)
        previous = _anchor_before(core, progress)
        if not run or previous is None or run[0].index != progress.next or not core.bonded(replica):
            continue
        end = run[-1]
        if progress.sent(end.index, _send(core, replica, progress, previous, run)):
            progress.joint = LogId(end.term, end.index, end.checksum)


# -- hearing ----------------------------------------------------------------------------------------


def on_busy(core: Core, peer: bytes) -> None:
    """What a member says takes long to arrive, or what it is told; its answers wait for that."""
    for replica, progress in core.progress.items():
        if replica.peer == peer:
            progress.heard = core.now


def on_append_reply(core: Core, sender: Replica, reply: AppendEntriesReply) -> None:
    """A member answered one of our messages."""
    if reply.term > core.term:
        core.adopt_term(reply.term)
        return
    if reply.term < core.term or not core.is_leader:
        return
    progress = core.progress.get(sender)
    if progress is None:
        return
    progress.heard = core.now
    progress.confirmed = max(progress.confirmed, reply.round)
    if reply.success:
        core.clock.note_wall_clock(sender, reply.wall_ms)
        match = min(reply.match_index, core.log.last_index)
        progress.uncounted = not reply.counted and core.log.term_at(match) == core.term
        if reply.counted:
            core.raise_floor(sender, Cursor(reply.term, reply.match_index))
        news = progress.acknowledge(match, counted=reply.counted)
        if news or progress.next <= core.log.last_index:
            core.broadcast_due = True
    elif not progress.streaming or reply.hint.index < progress.next - 1:
        progress.match = min(progress.match, reply.hint.index)
        following = _join_point(core, reply.hint)
        # Of many messages behind one that was lost each is refused; what they lack is under way by then.
        if not progress.probing or progress.next != following:
            progress.probe(following)
            core.broadcast_due = True
    _confirm(core)


def _join_point(core: Core, hint: Cursor) -> int:
    """Where the other log may join ours: after its hint, or after our last entry of no later term.

    Skips a whole term a message instead of an entry a message (thesis §3.5, "the optimization").
    """
    index = min(hint.index, core.log.last_index)
    term = core.log.term_at(index)
    if term is not None and term > hint.term:
        index = min(index, core.log.last_of_terms_up_to(hint.term))
    return max(index, core.log.last_pruned.index) + 1


def _confirm(core: Core) -> None:
    """Finds the newest round that a majority has answered."""
    voters = core.configuration.voters
    confirmed = {replica: progress.confirmed for replica, progress in core.progress.items()}
    confirmed[core.me] = core.round
    round_ = committed_index(voters, confirmed)
    when = core.round_times.get(round_)
    if when is not None:
        core.quorum_confirmed = max(core.quorum_confirmed, when)
        core.round_times = {n: t for n, t in core.round_times.items() if n >= round_}
    reads.on_round(core, round_)


# -- committing -------------------------------------------------------------------------------------


def holders(core: Core) -> dict[Replica, int]:
    """Up to which index each member durably holds this leader's log."""
    match = {replica: progress.match for replica, progress in core.progress.items()}
    match[core.me] = core.log.stable if core.able else 0
    return match


def advance_commit(core: Core) -> None:
    """Commits what a majority holds, if it is of this term (thesis §3.6.2)."""
    index = committed_index(core.configuration.voters, holders(core))
    if index < core.config_index:
        # Raft asks for the new majority only (§4.1). But a replica that never got the new configuration, and
        # whose copy is damaged, has the old one to judge by whether a majority can have held it (`suspect`).
        old = core.summary.previous_configuration.voters
        index = committed_index(core.configuration.voters, holders(core), old)
    if index > core.commit and core.log.term_at(index) == core.term:
        core.commit_to(index)
        core.broadcast_due = True
        reads.on_commit(core)
        changes.on_commit(core)


# -- time -------------------------------------------------------------------------------------------


def quorum_heard(core: Core, *, without: Replica | None = None, proof: int = 0) -> bool:
    """Check-quorum: whether a majority answered within an election timeout (thesis §6.2).

    Args:
        without: this replica, as if it had been removed. Then only those count who have answered this
            leader and can be spoken to: a new leader has heard nobody yet, and a process that just died is
            silent for no longer than one that lives.
        proof: an entry that these have stored.
    """
    limit = core.now - core.parameters.election_timeout
    heard = {replica for replica, progress in core.progress.items() if progress.heard >= limit}
    if without is not None:
        answered = {r for r, progress in core.progress.items() if progress.confirmed}
        holding = {r for r, progress in core.progress.items() if progress.match >= proof}
        heard = {replica for replica in heard & answered & holding if is_there(core, replica)}
    voters = [voter for voter in core.configuration.voters if voter != without]
    return has_majority(voters, heard | ({core.me} if core.log.stable >= proof else set()))


def is_there(core: Core, replica: Replica) -> bool:
    """Whether it can be spoken to, and its peer has said that it has not come back as somebody new."""
    neighbour = core.neighbours.get(replica.peer)
    if neighbour is None or neighbour.replica is None:
        return False
    return not neighbour.replaces(replica)


def heartbeat(core: Core) -> None:
    """What a leader does once a heartbeat interval."""
    if not core.is_leader or core.now < core.heartbeat_due:
        return
    core.heartbeat_due = core.now + core.parameters.heartbeat_interval
    if not quorum_heard(core):
        core.lose_quorum(f"the leader of term {core.term} steps down")
        core.become_follower(None)
        core.leader_heard = float("-inf")
        return
    for peer, neighbour in core.neighbours.items():
        if neighbour.status is None:
            # What was said when the bond was made is lost, and without it nobody counts on a replica.
            core.send_peer(peer, status_of(core, asks=GREETING))
    if stepped := core.clock.step_forward(core.me, core.configuration.voters):
        core.report(EventKind.CLOCK_JUMP, stepped)
    start_round(core)
    changes.heartbeat(core)
    histories.heartbeat(core)
    core.log_end_before = core.log.last_index
