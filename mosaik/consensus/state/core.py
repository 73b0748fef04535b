"""The state of one replica, and the few ways in which it may change.

Theory of operation
-------------------
`Core` is plain data plus the helpers that keep it honest. What to do about an input is decided in the
modules beside this one (`election`, `replication`, `following`, `reads`, `genesis`, …); each is a set
of functions over a `Core`. They reach the world through two doors only:

* ``core.send`` queues a message;
* ``core.mark_dirty`` / ``core.log`` change what is durable, and the end of the step turns all such
  changes into one `Persist`.

**No message leaves before the hard state it rests on is durable** (see `outbox`). Entries need no such
wait: a leader may replicate what its own disk still writes (thesis §10.2.1), because it counts itself
only up to ``log.stable``, and a follower acknowledges only up to there.

At most one write is in flight. What changes meanwhile gathers for the next: group commit by structure.

What a replica says of itself.
"""

from __future__ import annotations

import random
from enum import StrEnum
from typing import Any, Final

from mosaik.consensus.effects import (
    Accepted,
    Done,
    Effects,
    Event,
    EventKind,
    Fetch,
    Outgoing,
    Persist,
    ReadReady,
    Refused,
)
from mosaik.consensus.inputs import BootstrapGate, RecoveredState, Submit
from mosaik.consensus.messages import AnyBody, CommandStatus, Envelope, Phase, Status, Target
from mosaik.consensus.parameters import Parameters
from mosaik.consensus.state.log import Log
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.consensus.state.log_time import LogClock
from mosaik.consensus.state.outbox import Context, Outbox
from mosaik.consensus.state.peers import Loss, Neighbour
from mosaik.consensus.state.progress import Progress, Removal
from mosaik.errors import InternalError
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.membership import (
    Configuration,
    GroupSettings,
    Member,
    Replica,
    Role,
)
from mosaik.primitives.position import Cursor

__all__ = ["GREETING", "Core", "Standing", "status_of"]


Answer = Accepted | Refused | ReadReady | Done


class Standing(StrEnum):
    """What a replica is doing about leadership (thesis §3.4; the pre-candidate is §9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Core:
    """One replica's state. Use `mosaik.consensus.Consensus`, which steps it."""

    def __init__(
        self, parameters: Parameters, recovered: RecoveredState, rng: random.Random, now: float
    ) -> None:
        self.parameters = parameters
        self.rng = rng
        self.now = now
        self.wall_ms = 0
        self.clock = LogClock(now, report_lifetime=2 * parameters.election_timeout)
        self.effects = Effects()

        hard = recovered.hard_state
        if not hard.store:
            raise InternalError("a replica cannot start from a log that has no store id")
        if recovered.last_id.index > recovered.last_pruned.index and not recovered.recent_entries:
            raise InternalError("the newest entry is missing, whose time the next may not precede")
        # Durable: every change goes with mark_dirty().
        self.me = Replica(recovered.peer, hard.store, hard.incarnation)
        self.term = hard.term
        self.voted_for = hard.voted_for
        self.cluster_id = hard.cluster_id
        self.attempt = hard.bootstrap_proposal
        end = recovered.last_id.index
        self.summary = LogSummary.recover(hard, recovered.configurations, end)
        self.abandoned = dict(hard.abandoned)
        self.quarantine = hard.quarantine
        self.acked_positions = dict(hard.acked_positions)
        self.log = Log(
            recovered.last_pruned,
            recovered.last_id,
            recovered.term_starts,
            recovered.recent_entries,
            keep_entries=parameters.tail_entries,
            keep_bytes=parameters.tail_bytes,
        )
        #: The last index of a damaged tail, and the highest term that an entry of it may have had; while
        #: set this replica does not lead, and neither counts nor votes as one whose log ends earlier.
        self.suspect = recovered.suspect
        self.suspect_cursor = Cursor(recovered.suspect_term, recovered.suspect)
        #: Whatever the damaged tail held was acknowledged in this term or earlier.
        self.suspect_term = hard.term
        #: Who decided about all of it, if that is known; and how far the logs of candidates reached since.
        self.suspect_voters: tuple[Replica, ...] = ()
        self.reached: dict[Replica, Cursor] = {}

        self.commit = recovered.last_pruned.index
        self._follow_afresh(now)
        self._lead_afresh(now)
        self._ask_afresh()
        self._belong_afresh(now, heard_append=recovered.last_id.index > 0)
        self.outbox = Outbox()
        self._dirty = self._floors_dirty = self._status_due = False
        self._floors_due = now

    # What a restart forgets, by what it is for. Timers are points in time that `step` compares with now.

    def _follow_afresh(self, now: float) -> None:
        self.standing = Standing.FOLLOWER
        self.leader: Replica | None = None
        self.online = False
        self.votes: dict[Replica, bool] = {}
        self.neighbours: dict[bytes, Neighbour] = {}
        #: Members that said goodbye and have not connected since; see `departures`.
        self.departed: set[Replica] = set()
        self.progress: dict[Replica, Progress] = {}
        self.election_due = float("inf")
        self.heartbeat_due = float("inf")
        self.leader_heard = float("-inf")
        #: When this replica last led, or heard from whoever does.
        self.included = now
        #: Since when no leader is known; for reporting that the quorum is lost.
        self.leaderless_since = now
        self.quorum_lost = False
        #: Until when a vote is asked again quickly, after the leader's process was seen to die.
        self.hurry_until = float("-inf")
        #: Highest index known to agree with this term's leader.
        self.matched = 0
        self.leader_round = 0  #: The newest round of the leader to echo.
        self.acknowledged = 0
        self.answered_round = 0
        #: The commit index in this leader's first message, and what to apply to be ready; see `readiness`.
        self.first_leader_commit: int | None = None
        self.catch_up_index = 0

    def _lead_afresh(self, now: float) -> None:
        self.round = 0
        self.round_times: dict[int, float] = {}
        self.broadcast_due = False
        self.led_since = now
        self.led = 0  #: The last term that was led since this process has opened its store.
        self.quorum_confirmed = float("-inf")
        self.log_end_before = 0
        self.joiners: dict[bytes, Member] = {}
        self.removing: dict[Replica, Removal] = {}
        #: To whom leadership could not be handed, and when that was given up.
        self.failed_heirs: dict[Replica, float] = {}

    def _ask_afresh(self) -> None:
        #: Commands that arrived before the history was founded.
        self.submitted_early: list[Submit] = []
        self.reads_waiting: list[tuple[int, Replica | None]] = []
        self.reads_confirming: list[tuple[int, int, int, Replica | None]] = []
        #: Reads that a leader was asked to confirm: the nonce, the caller's token, and who was asked.
        self.reads_remote: dict[int, tuple[int, Replica]] = {}
        self.transfer_token: int | None = None
        self.transfer_to: bytes | None = None  #: Whom the caller named.
        self.transfer_target: Replica | None = None
        self.transfer_deadline = float("inf")
        self.transfer_sent = False
        #: Who wants this replica to leave, and whether the history may end with it.
        self.leave_tokens: dict[int, bool] = {}
        self.leave_asked = float("-inf")
        #: Removals to be asked of the leader, by the tokens of those who want them; and when it was asked.
        self.remote_removals: dict[Replica, list[int]] = {}
        self.removals_asked = float("-inf")

    def _belong_afresh(self, now: float, *, heard_append: bool) -> None:
        self.quiet_until = now + self.parameters.own_bootstrap_delay
        self.gate = BootstrapGate()
        #: The ``bootstrap_expect`` of each peer that was met without a log. It outlasts the bond.
        self.expectations: dict[bytes, int] = {}
        self.eligible_since: float | None = None
        self.seen_attempts: dict[bytes, float] = {}
        #: Founders known to have accepted our attempt; making a proposal is accepting it.
        self.accepts: set[Replica] = {self.me, self.attempt.proposer} if self.attempt else set()
        self.attempt_since = now
        self.propose_due = now
        self.join_since = now
        self.join_asked = float("-inf")
        #: Histories in sight that were asked in vain, and since when.
        self.vain: dict[bytes, float] = {}
        #: When a pristine replica last asked everybody for a status.
        self.asked_around = now
        self.heard_append = heard_append
        #: Histories with commands that this one, or this pristine replica, cannot be merged with.
        self.divergent: frozenset[bytes] = frozenset()
        self.lost = False
        #: A majority seems to be gone, and others are asked what they hold.
        self.loss: Loss | None = None
        #: This replica was removed at its own request.
        self.left = False
        #: The kind of this replica was compared with that of its group; see `durability`.
        self.kind_checked = False
        self.dissolve_fetch = 0  #: Index of a dissolve entry that is being fetched from the store.

    # -- who and what -------------------------------------------------------------------------------

    @property
    def configuration(self) -> Configuration:
        """The newest configuration in the log, committed or not (thesis §4.1)."""
        return self.summary.configuration

    @property
    def settings(self) -> GroupSettings:
        """The settings in the log; this replica's own while the log holds none."""
        p = self.parameters
        return self.configuration.settings or GroupSettings(p.max_voters, p.reset_on_state_loss)

    @property
    def config_index(self) -> int:
        """Where it stands."""
        return self.summary.config_index

    @property
    def is_leader(self) -> bool:
        return self.standing is Standing.LEADER

    @property
    def pristine(self) -> bool:
        """This life is bound to no history."""
        return not self.cluster_id

    @property
    def bootstrapped(self) -> bool:
        """The log holds ``BOOTSTRAPPED``; in force from the moment it is appended."""
        return self.summary.bootstrapped > 0

    @property
    def established(self) -> bool:
        """``BOOTSTRAPPED`` is committed: from here on the history takes commands, reads and changes."""
        return 0 < self.summary.bootstrapped <= self.commit

    @property
    def fenced(self) -> bool:
        """The log holds ``ABANDON``; nothing but no-ops may follow."""
        return self.summary.abandon > 0

    @property
    def able(self) -> bool:
        """Whether this store may lead, and stand for it."""
        return not self.quarantine and not self.suspect

    @property
    def is_voter(self) -> bool:
        return self.me in self.configuration.voters

    @property
    def client_class(self) -> CommandStatus:
        first = self.summary.first_command
        if not first:
            return CommandStatus.NONE
        return CommandStatus.COMMITTED if first <= self.commit else CommandStatus.UNCOMMITTED

    def bonded(self, replica: Replica) -> bool:
        return replica.peer in self.neighbours

    def member(self, role: Role) -> Member:
        """This replica, as a configuration would list it."""
        p = self.parameters
        return Member(
            replica=self.me,
            role=role,
            observer=p.observer,
            volatile=p.volatile,
            reluctance=p.reluctance,
        )

    # -- speaking -----------------------------------------------------------------------------------

    def send(self, to: Replica, body: AnyBody) -> None:
        """Says something to a replica, once the hard state it rests on is durable."""
        self._post(to.peer, Target(to.store, to.incarnation), body)

    def send_peer(self, peer: bytes, body: AnyBody) -> None:
        """Says something to whoever this peer is now."""
        self._post(peer, Target(b"", 0), body)

    def _post(self, peer: bytes, target: Target, body: AnyBody) -> None:
        if peer not in self.neighbours:
            return
        outgoing = Outgoing(peer, Envelope(self.cluster_id, self.me, target, body))
        self.outbox.post(outgoing, self._context(), self.effects.send)

    def _context(self) -> Context:
        return Context(self.term, self.cluster_id, self.me.incarnation)

    def announce(self) -> None:
        """Tells every bonded peer our status at the end of this step."""
        self._status_due = True

    def want(self, index: int) -> None:
        """Asks the store for one entry that has left memory."""
        self.effects.fetch.append(Fetch(index, index, self.parameters.message_bytes))

    def answer(self, answer: Answer) -> None:
        self.effects.results.append(answer)

    def report(self, notice: EventKind, detail: str = "") -> None:
        self.effects.events.append(Event(notice, detail))

    # -- what is durable ----------------------------------------------------------------------------

    def mark_dirty(self) -> None:
        """The hard state changed: the next write carries it, and what is said from now on waits."""
        self._dirty = True
        self.outbox.mark()

    def raise_floor(self, replica: Replica, seen: Cursor) -> None:
        """Remembers the highest (term, match) of a replica.

        Written along with something else, at most once a heartbeat: it is a best effort, and must not
        make every append carry the hard state.
        """
        if seen > self.acked_positions.get(replica, Cursor(-1, 0)):
            self.acked_positions[replica] = seen
            self._floors_dirty = True

    def adopt_term(self, term: int, leader: Replica | None = None) -> None:
        """Enters a higher term as a follower that has not voted in it."""
        if term <= self.term:
            raise InternalError(f"term {term} does not follow {self.term}")
        self.term = term
        self.voted_for = None
        self.mark_dirty()
        self.become_follower(leader)
        # Even the same leader, elected again, may have had its log changed in between.
        self._forget_agreement()

    def become_follower(self, leader: Replica | None) -> None:
        """Follows ``leader``, or nobody known."""
        was = self.standing
        if leader != self.leader or was is not Standing.FOLLOWER:
            self._forget_agreement()
            self._status_due = True
        if leader is None and (self.leader is not None or was is Standing.LEADER):
            self.leaderless_since = self.now
        if was is Standing.LEADER:
            self.included = self.now
        self.standing = Standing.FOLLOWER
        self.leader = leader
        self.votes = {}
        self.progress = {}
        self.heartbeat_due = float("inf")
        self.reset_election_timer()

    def _forget_agreement(self) -> None:
        """Nothing is known any more of how far our log agrees with a leader's."""
        self.matched = self.acknowledged = 0
        self.leader_round = self.answered_round = 0
        self.first_leader_commit, self.catch_up_index = None, 0
        self.online = False

    def lose_quorum(self, detail: str) -> None:
        """Tells people, once, that no majority can be reached."""
        if not self.quorum_lost:
            self.quorum_lost = True
            self.report(EventKind.QUORUM_LOST, detail)

    def regain_quorum(self) -> None:
        """Tells them that there is a leader again."""
        if self.quorum_lost:
            self.quorum_lost = False
            self.report(EventKind.QUORUM_RESTORED)

    def reset_election_timer(self) -> None:
        """Waits a full, freshly drawn timeout from now on."""
        p = self.parameters
        jitter = p.election_timeout_jitter * self.rng.random()
        self.election_due = self.now + (p.election_timeout + jitter) * p.reluctance

    def append(self, kind: EntryKind, payloads: list[bytes]) -> int:
        """Seals and appends entries in the current term; returns the first index.

        Raises:
            CodecError: a payload is too long; nothing was appended.
        """
        time_ms = self.clock.read(self.log.last_time_ms)
        index, checksum, term = self.log.last.index, self.log.last.checksum, self.term
        entries: list[Entry[Any]] = []
        for payload in payloads:
            index += 1
            entry = seal(kind, index, term, time_ms, payload, checksum)
            checksum = entry.checksum
            entries.append(entry)
        first = self.log.last.index + 1
        self.extend(entries)
        return first

    def extend(self, entries: list[Entry[Any]]) -> None:
        """Appends sealed entries; what they imply takes effect at once."""
        self.log.append(entries)
        stable = self.log.stable
        for entry in entries:
            if entry.kind is not EntryKind.NOOP and self.summary.note(entry, stable):
                self.mark_dirty()
                if entry.kind is EntryKind.CONFIG:
                    self._reconfigured()
        if self.suspect:
            self.mark_dirty()  # what the hard state names in the damaged tail may be replaced now
        self.broadcast_due = True

    def commit_to(self, index: int) -> None:
        """Everything up to ``index`` is known to be committed."""
        before, self.commit = self.commit, index
        if before < self.summary.bootstrapped <= index:
            # Others may be told only now: what is not committed may still be given up.
            self.announce()
            if self.is_leader and self.log.term_at(self.summary.bootstrapped) == self.term:
                self.report(EventKind.BOOTSTRAPPED, self.cluster_id.hex())

    def _reconfigured(self) -> None:
        members = {member.replica for member in self.configuration.members}
        self.acked_positions = {r: seen for r, seen in self.acked_positions.items() if r in members}
        self.departed &= members
        self.report(EventKind.CONFIGURATION, str(self.configuration))

    def truncate(self, at: int, before: LogId) -> None:
        """Removes uncommitted entries from ``at`` on, and whatever they implied."""
        if at <= self.commit:
            raise InternalError(f"truncating at {at} would undo the commit of {self.commit}")
        self.log.truncate(at, before)
        self.matched = min(self.matched, at - 1)
        self.summary.truncate(at)
        self.mark_dirty()
        if self.suspect and self.log.handed == at - 1:
            # The damaged entries followed one that a leader does not have: they were not committed. Where the
            # disk ends earlier, some of what was supplied is in memory only, and the disk misses that still.
            self.trust("the tail was of a history that no leader kept")

    def trust(self, why: str) -> None:
        """The damaged tail is not missed any more."""
        self.forget_tail()
        self.report(EventKind.SUSPECT_TAIL, f"{why}; this replica counts again")

    def forget_tail(self) -> None:
        """Nothing is left of the damaged tail, neither in memory nor, with the next write, in the store."""
        self.suspect = 0
        self.summary.forget_damaged()
        self.mark_dirty()
        self.log.discard_damaged()  # or the store would miss it again at its next opening

    # -- the end of a step --------------------------------------------------------------------------

    def persisted(self, sequence: int) -> None:
        """The write in flight is durable."""
        self.outbox.complete(sequence, self._context(), self.effects.send)
        self.log.settle()

    def finish(self) -> Effects:
        """Turns what changed into a write, and hands the step's effects out."""
        if self._status_due:
            self._status_due = False
            status = status_of(self)
            for peer in self.neighbours:
                self.send_peer(peer, status)
        if not self.outbox.busy and (self._dirty or self.log.has_pending):
            self._write()
        effects, self.effects = self.effects, Effects()
        return effects

    def _write(self) -> None:
        reset_to, truncate_from, entries = self.log.take(self.parameters.write_bytes)
        hard_state: HardState | None = None
        floors_due = self._floors_dirty and self.now >= self._floors_due
        if self._dirty or floors_due:
            # A write that cannot carry all entries must not speak of those it leaves behind: the rest
            # of the hard state then goes with them, in the next.
            written, last = self.log.handed, self.log.last_index
            hard_state = self._hard_state(written)
            self._dirty = written < last and hard_state != self._hard_state(last)
            self._floors_dirty = False
            self._floors_due = self.now + self.parameters.heartbeat_interval
        batch: WriteBatch[Any] = WriteBatch(
            hard_state=hard_state, reset_to=reset_to, truncate_from=truncate_from, entries=entries
        )
        self.effects.write = Persist(self.outbox.begin(), batch)

    def _hard_state(self, written: int) -> HardState:
        named = self.summary.durable(written)
        return HardState(
            term=self.term,
            voted_for=self.voted_for,
            store=self.me.store,
            incarnation=self.me.incarnation,
            cluster_id=self.cluster_id,
            bootstrap_proposal=self.attempt,
            configs=named.configs,
            bootstrapped=named.bootstrapped,
            first_command=named.first_command,
            abandon=named.abandon,
            abandoned=tuple(self.abandoned.items()),
            quarantine=self.quarantine,
            acked_positions=tuple(sorted(self.acked_positions.items())),
        )


#: The nonce of a question that anybody's status answers.
GREETING: Final = 1


def status_of(core: Core, *, asks: int = 0, echo: int = 0) -> Status:
    """A replica's status now.

    Args:
        asks: a nonce that the receiver shall send back in its own status.
        echo: such a nonce.
    """
    last = core.log.last_cursor
    if core.suspect:
        # The damaged tail was acknowledged once; claiming less would look like a rollback.
        last = Cursor(last.term, core.suspect)
    return Status(
        phase=_phase(core),
        term=core.term,
        last=last,
        bootstrapped=core.established,
        has_commands=core.client_class is CommandStatus.COMMITTED,
        leader=core.leader,
        observer=core.parameters.observer,
        volatile=core.parameters.volatile,
        reluctance=core.parameters.reluctance,
        member=core.configuration.find(core.me) is not None,
        abandoned=tuple(core.abandoned.items()),
        lost=core.lost,
        nonce=asks,
        echo=echo,
        quarantined=core.quarantine,
        first_corrupt=core.log.last_index + 1 if core.suspect else 0,
        bootstrap_expect=core.parameters.bootstrap_expect,
        departed=tuple(sorted(core.departed)),
    )


def _phase(core: Core) -> Phase:
    if core.pristine:
        return Phase.UNINITIALIZED
    # One that cannot be read any more was a founding: a newcomer that took it for an attempt would found
    # another history.
    if core.attempt is not None and not core.bootstrapped and not core.summary.damaged.bootstrapped:
        return Phase.BOOTSTRAPPING
    return Phase.MEMBER
