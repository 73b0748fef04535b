"""The follower's work: accept what the leader sends, say what is durable, follow its commits (§3.5).

Theory of operation
-------------------
A message joins our log at the entry before its own. If we hold that very entry (index, term and chain
value), what follows is appended; an entry of ours that differs is removed with all after it, and
nothing is removed that does not differ. Otherwise the answer is a refusal that says where our log ends
or where the disagreeing term begins.

``matched`` is how far our log is known to agree with this leader's. An acknowledgement names
``min(matched, stable)``: never more than the disk holds. It is given once a round, and whenever more
became durable.
"""

from __future__ import annotations

from typing import Any

from mosaik.consensus.effects import EventKind
from mosaik.consensus.faults import corrupt_tail as suspect
from mosaik.consensus.faults import rollback as acked_positions
from mosaik.consensus.messages import AppendEntries, AppendEntriesReply
from mosaik.consensus.state.core import Core, Standing
from mosaik.errors import CodecError
from mosaik.primitives.entry import Corruption, Entry, EntryKind, split_sealed
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.membership import Replica, configuration_codec
from mosaik.primitives.position import Cursor

__all__ = ["accept_entries", "acknowledge", "on_append_entries", "on_busy"]


def on_append_entries(core: Core, sender: Replica, message: AppendEntries) -> None:
    """Handles entries or a heartbeat from a leader."""
    if message.term < core.term:
        # Of its round nothing: rounds begin anew with the leader's process, and it may lead this term, too.
        core.send(sender, AppendEntriesReply(core.term, False, 0, 0, core.log.last_cursor))
        return
    try:
        entries = split_sealed(message.entries, first=message.prev_log.index + 1)
        _require_sound(core, message, entries)
    except CodecError as error:
        core.report(EventKind.BUG, f"{sender} sent what no leader sends: {error}")
        return
    if message.term > core.term:
        core.adopt_term(message.term, sender)
    elif core.is_leader:
        _contradict(core, f"{sender} leads term {message.term} too")
        return
    elif core.leader != sender or core.standing is not Standing.FOLLOWER:
        core.become_follower(sender)
    _hear(core, message)
    if not _joins(core, message.prev_log):
        core.online = False
        _refuse(core, sender, message)
        return
    if entries and not accept_entries(core, message.prev_log, entries):
        _contradict(core, f"{sender} would replace committed entries")
        return
    agreed = message.prev_log.index + len(entries)
    _follow(core, message, agreed)
    if _is_news(core, message.round, agreed if entries else 0):
        _say(core, sender, message.round)


def _contradict(core: Core, how: str) -> None:
    """Another leader denies what is certain here, which no leader does.

    Unless this store takes itself for the only voter: then nobody is elected without it, so it must have gone
    back to a time before it let others in.
    """
    if core.configuration.voters == (core.me,):
        acked_positions.quarantine(
            core, f"{how}, but this store knows of no other voter: it was rolled back"
        )
    else:
        core.report(EventKind.BUG, how)


def _require_sound(core: Core, message: AppendEntries, entries: list[Entry[Any]]) -> None:
    """What no leader makes must not reach the log: it could not be read, or not be followed, ever after.

    Raises:
        CodecError: says what is wrong.
    """
    if not entries:
        return
    first = entries[0]
    before = core.log.entry(message.prev_log.index)
    if first.term < message.prev_log.term or entries[-1].term > message.term:
        raise Corruption(
            first.index, f"its term is not between {message.prev_log.term} and {message.term}"
        )
    if first.previous != message.prev_log.checksum:
        raise Corruption(first.index, "it does not continue the entry that the message names")
    if before is not None and before.checksum == first.previous and first.time_ms < before.time_ms:
        raise Corruption(first.index, "its time goes back")
    for entry in entries:
        if entry.kind is EntryKind.CONFIG and not configuration_codec.decode(entry.payload).voters:
            raise Corruption(entry.index, "it is a configuration without a voter")


def _is_news(core: Core, round_: int, repeated: int) -> bool:
    """Whether a leader learns something from an answer now.

    It does when a round begins, when more is durable than it was told, and when what it sent was durable
    already (a leader that compares logs waits for that). Entries that are still to be written are
    acknowledged when they are durable, and an answer before that would only cost.
    """
    durable = min(core.matched, core.log.stable)
    return (
        round_ > core.answered_round
        or durable > core.acknowledged
        or 0 < repeated <= core.log.stable
    )


def _hear(core: Core, message: AppendEntries) -> None:
    core.leader_heard = core.included = core.now
    core.lost = False  # whoever was elected has a majority, so it cannot be gone
    core.hurry_until = float("-inf")
    core.heard_append = True
    core.clock.follow(message.time_ms, first=core.first_leader_commit is None)
    if core.first_leader_commit is None:
        core.first_leader_commit = message.leader_commit
    core.regain_quorum()
    core.leader_round = max(core.leader_round, message.round)
    core.reset_election_timer()
    for replica, seen in message.acked_positions:
        if replica != core.me and core.configuration.find(replica) is not None:
            core.raise_floor(replica, seen)


def on_busy(core: Core, peer: bytes) -> None:
    """What the leader says takes long to arrive."""
    if core.standing is Standing.FOLLOWER and core.leader is not None and core.leader.peer == peer:
        core.leader_heard = core.now
        core.reset_election_timer()


def _joins(core: Core, previous: LogId) -> bool:
    """Whether our log holds the very entry that the message continues."""
    if previous.index < core.log.last_pruned.index:
        return False
    if previous.index <= core.commit and previous.index <= core.log.last_index:
        return core.log.term_at(previous.index) == previous.term
    if core.log.term_at(previous.index) != previous.term:
        return False
    checksum = core.log.checksum_at(previous.index)
    return checksum is None or checksum == previous.checksum


def _refuse(core: Core, sender: Replica, message: AppendEntries) -> None:
    """Tells the leader where to look: our end, or the last entry before the disagreeing term."""
    index = message.prev_log.index
    if index > core.log.last_index:
        hint = core.log.last_cursor
    elif index < core.log.last_pruned.index:
        hint = Cursor(core.log.term_at(core.commit) or 0, core.commit)
    else:
        before = max(core.log.first_of_term_at(index) - 1, core.commit, core.log.last_pruned.index)
        before = min(before, index - 1)
        hint = Cursor(core.log.term_at(before) or 0, before)
    core.send(sender, AppendEntriesReply(core.term, False, 0, message.round, hint))


def accept_entries(core: Core, previous: LogId, entries: list[Entry[Any]]) -> bool:
    """Appends what is new; removes what differs. False if that would undo a commit."""
    if previous.index == core.log.last_index:
        if entries[0].previous != core.log.last.checksum:
            return False
        core.extend(entries)
        return True
    before = previous
    for at, entry in enumerate(entries):
        if entry.index > core.log.last_index:
            core.extend(entries[at:])
            return True
        if not _holds(core, entry):
            if entry.index <= core.commit:
                return False
            core.truncate(entry.index, before)
            core.extend(entries[at:])
            return True
        before = LogId(entry.term, entry.index, entry.checksum)
    return True


def _holds(core: Core, entry: Entry[Any]) -> bool:
    if entry.index <= core.log.last_pruned.index:
        return True
    if core.log.term_at(entry.index) != entry.term:
        return False
    checksum = core.log.checksum_at(entry.index)
    return checksum is None or checksum == entry.checksum


def _follow(core: Core, message: AppendEntries, agreed: int) -> None:
    """Our log agrees with the leader's up to ``agreed``: follow its commits up to there."""
    core.matched = max(core.matched, agreed)
    commit = min(message.leader_commit, core.matched)
    if commit > core.commit:
        core.commit_to(commit)
    if not core.online:
        core.online = True
        core.announce()
    suspect.regain(core)


def acknowledge(core: Core) -> None:
    """Entries became durable: tells the leader, if that is news to it."""
    if core.leader is None or core.is_leader or core.leader_round == 0:
        return
    suspect.regain(core)
    if min(core.matched, core.log.stable) > core.acknowledged:
        _say(core, core.leader, core.leader_round)


def _say(core: Core, leader: Replica, round_: int) -> None:
    match = min(core.matched, core.log.stable)
    core.acknowledged = max(core.acknowledged, match)
    core.answered_round = max(core.answered_round, round_)
    core.send(
        leader,
        AppendEntriesReply(
            core.term, True, match, round_, counted=not core.suspect, wall_ms=core.wall_ms
        ),
    )
