"""A member recovers while the group is under full load, and all disks are equally fast."""

from dataclasses import replace

from mosaik.consensus import Fetch, Fetched
from mosaik.consensus.membership import reconfigure
from mosaik.consensus.messages import AppendEntries
from mosaik.consensus.raft import leader
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.roles import LeaderState
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import consensus_of, core_of, do, feed, in_flight, view_of
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, returns, skips
from tests.simulation.core.node import SimNode

__all__: list[str] = []

#: The limits have the proportions of the real ones: the window holds two writes.
_MESSAGE_BYTES, _WRITE_BYTES, _WINDOW = 100, 400, 8
#: Commands that fill one write.
_SMALL, _LARGE = ["x" * 60] * 4, ["x" * 450]


class _LoadedGroup(Transcript):
    """A group whose disks complete one write at a time, and in which a fetch waits for that write."""

    def __init__(self, nodes: str, *, tail: int = 1000) -> None:
        super().__init__()
        self._fetches: list[tuple[SimNode, Fetch]] = []
        self.scenario = replace(
            self.scenario,
            message_bytes=_MESSAGE_BYTES,
            write_bytes=_WRITE_BYTES,
            window=_WINDOW,
            tail_entries=tail,
        )
        do(self, f"node {nodes} expect={len(nodes.split())}", "bond all", "run 1")

    def _fetch(self, node: SimNode, fetch: Fetch) -> None:
        self._fetches.append((node, fetch))

    def submit(self, commands: list[str]) -> None:
        """Submit each command at a time of its own, or a fetch would join them into one long run."""
        for each in commands:
            do(self, f"submit 1 {each}", "tick 0.002")

    def sync(self, nodes: str) -> None:
        do(self, *[f"deliver persist={each}" for each in nodes.split()])
        fetches, self._fetches = self._fetches, []
        for node, fetch in fetches:
            entries = node.store.fetch(fetch.first, fetch.last, fetch.limit)
            self.step(node, (Fetched(fetch.first, entries),))

    def exchange(self, heartbeats: int = 0) -> None:
        """Deliver all messages, now and after each of some heartbeats. No write completes."""
        for seconds in [0, *[core_of(self, 1).parameters.heartbeat_interval] * heartbeats]:
            do(self, f"tick {seconds}")
            while self._under_way:
                do(self, "deliver all")


def _with_two_followers_behind(commands: list[str], tail: int) -> _LoadedGroup:
    group = _LoadedGroup("1 2 3 4 5", tail=tail)
    do(group, "submit 1 a", "run 1", "crash 4", "crash 5")
    for _ in range(16):
        group.submit(commands)
        group.settle()
    do(group, "start 4", "start 5", "bond all")
    group.submit(commands)
    return group


def _require_catch_up(commands: list[str], *, tail: int) -> None:
    group = _with_two_followers_behind(commands, tail)
    first = core_of(group, 1)
    for _ in range(30):
        group.submit(commands)
        group.exchange()
        group.sync("1 2 3 4 5")
    assert first.log.last_index - first.commit_index <= 3 * len(commands), "commands were slowed"
    for number in (4, 5):
        assert first.commit_index - core_of(group, number).log.stable <= len(commands)


@rule(
    "followers that are behind gain on a group that fills every write",
    bug("a fetch reads one write", returns(leader._fetch_limit, _WRITE_BYTES)),
    bug("they write no more than the others", returns(Core._write_limit, _WRITE_BYTES)),
)
def followers_catch_up_from_store_under_load() -> None:
    _require_catch_up(_SMALL, tail=32)


@rule(
    "followers also gain if each command is larger than a write",
    bug("only bytes count", edits(Core._write_limit, ", counted)", ")")),
    bug(
        "their window is no larger",
        edits(leader._is_window_full, "progress.next_index <= core.commit_index", "False"),
    ),
)
def followers_catch_up_with_large_commands() -> None:
    _require_catch_up(_LARGE, tail=1000)
    _require_catch_up(_LARGE, tail=8)


@rule(
    "a follower that is behind and stores nothing is sent a bounded number of bytes",
    bug("a fetch has no limit", returns(leader._fetch_limit, 1 << 30)),
    bug("fetches ignore the window", returns(leader._is_window_full, False)),
)
def catch_up_is_bounded_in_bytes() -> None:
    group = _with_two_followers_behind(_SMALL, tail=4)
    for _ in range(8):
        group.exchange(heartbeats=1)
        group.sync("1 2 3 4")
    window = _WINDOW * _MESSAGE_BYTES
    assert window < core_of(group, 5).log.unstable_bytes <= 4 * window


def _is_promoted(*, has_working_disk: bool) -> bool:
    """Let each write take four heartbeats. Those of n3 end three heartbeats after the voters' writes."""
    group = _LoadedGroup("1 2")
    do(group, "submit 1 a", "run 1", "node 3", "bond all")
    first, learner = core_of(group, 1), core_of(group, 3)
    while not learner.log.stable:
        do(group, "run 0.01")
    for _ in range(8):
        group.submit(["a"])
        group.exchange()
        group.sync("1 2")
        group.submit(["b"])
        group.exchange(heartbeats=3)
        group.sync("3" if has_working_disk else "")
        group.exchange(heartbeats=1)
    return learner.me in first.configuration.voters


@rule(
    "a learner that is as fast as the voters is promoted, even if each write outlasts a heartbeat",
    bug(
        "it has only one heartbeat to store a commit",
        edits(
            reconfigure._raise_required_index, "core.commit_index >= state.awaited_index", "True"
        ),
    ),
    bug(
        "it is measured against the leader's last index",
        edits(reconfigure.on_heartbeat, "core.reconfigure.required_index", "core.log.last_index"),
    ),
)
def learner_is_promoted_under_load() -> None:
    assert _is_promoted(has_working_disk=True)


@rule(
    "a learner that falls behind the voters is not promoted",
    bug("it is promoted", skips(reconfigure._raise_required_index)),
)
def learner_that_falls_behind_is_not_promoted() -> None:
    assert not _is_promoted(has_working_disk=False)


def _with_fetch_for_third() -> _LoadedGroup:
    """n3 lacks all commands but the first. The leader is reading them from its store."""
    group = _LoadedGroup("1 2 3", tail=2)
    do(group, "submit 1 a", "deliver", "submit 1 b", "drop 1>3", "crash 3", "deliver")
    group.submit(_SMALL)
    do(group, "deliver", "start 3", "bond all", "deliver")
    assert len(group._fetches) == 1
    return group


def _entries_for_third(group: _LoadedGroup) -> list[int]:
    """Return the first index of each message with entries that is on its way from n1 to n3."""
    return [it.prev_log.index + 1 for it in in_flight(group, 1, 3, AppendEntries) if it.entries]


@rule(
    "a member keeps its leader while the leader's store is slow to read its entries, which it reads once",
    bug(
        "it gets no heartbeats",
        edits(
            leader._send_next, "_send_append(core, replica, progress, core.log.last, [])", "pass"
        ),
    ),
    bug(
        "each heartbeat reads them again",
        edits(leader._fetch, "if progress.fetch_index:", "if False:"),
    ),
)
def heartbeats_continue_during_fetch() -> None:
    group = _with_fetch_for_third()
    do(group, "run 3")
    assert view_of(group, 3).leader == core_of(group, 1).me
    assert len(group._fetches) == 1


@rule(
    "a member whose log is unknown gets exactly one message from the entries that the leader has read",
    bug(
        "the entries in the same batch as the preceding one are dropped",
        edits(leader.on_fetched, "prev.last > prev.first", "False"),
    ),
    bug("it gets all of them", edits(leader.on_fetched, "break", "pass")),
)
def fetch_yields_one_probe() -> None:
    group = _with_fetch_for_third()
    ((node, fetch),) = group._fetches
    feed(group, 1, Fetched(fetch.first, node.store.range(fetch.first, fetch.last)))
    assert _entries_for_third(group) == [4]


@rule(
    "a member whose entries were pruned during their fetch is probed again without waiting for a heartbeat",
    bug("it waits", edits(leader.on_fetched, "core.leader.needs_broadcast = True", "pass")),
)
def useless_fetch_does_not_delay_member() -> None:
    group = _with_fetch_for_third()
    do(group, "snapshot 1", "submit 1 c", "deliver")
    group.sync("")
    assert _entries_for_third(group) == [view_of(group, 1).last_index]


@rule(
    "a deposed leader neither sends the entries that it was reading nor keeps its log for other members",
    bug(
        "it sends them in its successor's term",
        edits(LeaderState.on_step_down, "self.progress = {}", "pass"),
    ),
)
def deposed_leader_sends_no_fetched_entries() -> None:
    group = _with_fetch_for_third()
    do(group, "transfer 1 2", "deliver")
    assert view_of(group, 2).is_leader
    group.sync("")
    assert not in_flight(group, 1, 3, AppendEntries)
    assert consensus_of(group, 1).retain_index == 0
