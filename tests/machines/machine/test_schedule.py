"""The timers of a `Machine`, and the log time in its queries.

Groups run in the simulator, which controls their clocks.
"""

from typing import Annotated, Any

import pytest

from mosaik import Machine, Rejected, Since, command, query
from mosaik.errors import CodecError, ConfigError
from mosaik.machines.machine.declarations import schedule
from mosaik.machines.machine.declarations.schedule import FireTimer
from mosaik.machines.machine.rows.store import Rows
from mosaik.replica.apply.kind_choice import kind_of
from mosaik.replica.bonds.quiescence import Quiescence
from mosaik.testing import MachineHarness, assert_snapshot_equivalent
from tests.coordination.cluster import Cluster, simulated
from tests.planting import returns


class Bell(Machine, name="bell"):
    rung: list[tuple[str, int]] = []

    @command
    def set(self, key: str, after: float, note: str = "", *, refuse: bool = False) -> int:
        self.schedule(Bell.ring(note or key), after=after, key=key)
        if refuse:
            raise Rejected("no")
        return self.context.time_ms

    @command
    def unset(self, key: str, *, refuse: bool = False) -> None:
        self.cancel(key)
        if refuse:
            raise Rejected("no")

    @command
    def ring(self, note: str) -> None:
        if note == "refuse":
            raise Rejected("no")
        if note == "fail":
            raise KeyError(note)
        self.rung.append((note, self.context.time_ms))
        if note == "again":
            self.schedule(Bell.ring(note), after=1, key=note)

    @command
    def misuse(self, how: int) -> None:
        untyped: Any = self.schedule
        untyped(*MISUSES[how][0], **{"after": 1, "key": "k", **MISUSES[how][1]})

    @query
    def now(self) -> int:
        return self.context.time_ms

    @query
    def heard(self) -> list[tuple[str, int]]:
        return self.rung


def bell() -> MachineHarness[Any]:
    harness = MachineHarness(Bell)
    harness.time_ms = 0
    return harness


def test_timers_fire_in_order_once_and_never_early() -> None:
    harness = bell()
    for key, after in (("late", 3), ("a", 9), ("b", 2), ("gone", 1), ("a", 2), ("past", -5)):
        harness.execute(Bell.set(key, after))
    harness.execute(Bell.unset("gone"))
    harness.execute(FireTimer("past"))  # early
    harness.restart()
    harness.time_ms = 2500
    for key in ("b", "past", "past", "unknown"):  # out of order, and repeated
        harness.execute(FireTimer(key))
    harness.advance(60)
    assert harness.query(Bell.heard()) == [("past", 2500), ("a", 2500), ("b", 2500), ("late", 3000)]


def test_rejection_changes_no_timer() -> None:
    harness = bell()
    harness.execute(Bell.set("a", 1))
    for refused in (Bell.set("a", 5, refuse=True), Bell.unset("a", refuse=True)):
        with pytest.raises(Rejected):
            harness.execute(refused)
    harness.execute(Bell.set("refuse", 0.5))
    harness.advance(60)
    assert harness.query(Bell.heard()) == [("a", 1000)]


def failures_in(harness: MachineHarness[Any]) -> list[tuple[str, int, int]]:
    return [(it.key, it.due_ms, it.failures) for it in kind_of(harness.machine).failed_timers()]


@pytest.mark.slow
def test_failed_timer_is_tried_again_with_a_growing_capped_delay() -> None:
    harness = bell()
    harness.execute(Bell.set("a", 1, "fail"))
    harness.execute(Bell.set("b", 1))
    delays: list[int] = []
    for attempt in range(1, 13):
        with pytest.raises(KeyError):
            harness.advance(1000)
        harness.restart()
        ((key, due_ms, failures),) = failures_in(harness)
        assert (key, failures) == ("a", attempt)
        delays.append((due_ms - harness.time_ms) // 1000)
    assert delays == [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300, 300]
    assert harness.query(Bell.heard()) == [("b", 1000)]


def test_harness_notes_that_a_failed_timer_would_be_tried_again() -> None:
    harness = bell()
    harness.execute(Bell.set("a", 1, "fail"))
    with pytest.raises(KeyError) as raised:
        harness.advance(1)
    assert "the timer 'a' would change nothing, and be tried again" in raised.value.__notes__[0]


def test_timer_that_could_not_be_logged_again_is_refused() -> None:
    with pytest.raises(ConfigError, match="more than 15 MiB"):
        schedule.TimerChanges(Rows()).start("a", bytes(schedule.MAX_TIMER_COMMAND + 1), 0, 1)


def test_timer_that_replaces_a_failed_one_starts_without_failures() -> None:
    harness = bell()
    harness.execute(Bell.set("a", 1, "fail"))
    with pytest.raises(KeyError):
        harness.advance(1)
    harness.execute(Bell.set("a", 1))  # at the same due time
    assert failures_in(harness) == []


def test_timer_command_can_schedule_itself() -> None:
    harness = bell()
    harness.execute(Bell.set("again", 1))
    harness.advance(3.5)
    assert [time for _, time in harness.query(Bell.heard())] == [1000, 2000, 3000]
    assert harness.query(Bell.now()) == 3500


def test_snapshot_of_timers_is_equivalent_to_the_commands() -> None:
    commands = [Bell.set("a", 1), Bell.set("b", 9), FireTimer("a"), Bell.unset("b")]
    assert_snapshot_equivalent(Bell, commands, [Bell.now(), Bell.heard()])


def test_full_schedule_refuses_growth_until_a_timer_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schedule, "MAX_SCHEDULED_BYTES", 320)
    harness = bell()
    for key in "abab":
        harness.execute(Bell.set(key, 1))
    harness.restart()
    with pytest.raises(ConfigError, match="timers have reached the limit"):
        harness.execute(Bell.set("c", 1))
    harness.advance(1)
    harness.execute(Bell.set("c", 1))


class BellV2(Bell, version=2):
    @command
    def ring(self, note: str, loud: Annotated[bool, Since(2)] = False) -> None:
        super().ring(note)

    @query
    def sneak(self) -> None:
        self.cancel(str(self.context.time_ms))


WRONG: Any = 5
MISUSES: list[tuple[list[Any], dict[str, Any], str]] = [
    ([None], {}, "on the class, not on an instance"),
    ([Bell.now()], {}, "it is a query"),
    ([BellV2.ring(WRONG)], {}, "Expected `str`"),
    ([BellV2.ring("a", loud=True)], {}, "needs version 2"),
    ([Bell.ring("a")], {"after": float("nan")}, "after must be seconds"),
    ([Bell.ring("a")], {"key": 5}, "key must be a str"),
    ([Bell.ring("a")], {"key": "k" * 1025}, "key must be a str"),
]


@pytest.mark.parametrize("how", range(len(MISUSES)))
def test_schedule_refuses_invalid_arguments(how: int) -> None:
    with pytest.raises((CodecError, ConfigError), match=MISUSES[how][2]):
        MachineHarness(BellV2, version=1).execute(Bell.misuse(how))


def test_query_cannot_change_timers() -> None:
    with pytest.raises(ConfigError, match="cannot change the state"):
        MachineHarness(BellV2).query(BellV2.sneak())


def test_inherited_method_schedules_a_command_that_the_subclass_extended() -> None:
    harness = MachineHarness(BellV2)
    harness.execute(Bell.set("a", 1))
    harness.advance(1)
    assert len(harness.query(Bell.heard())) == 1


def execute(cluster: Cluster, request: Any) -> Any:
    leader = cluster.leader

    async def run() -> Any:
        return (await cluster.group(leader).execute(request)).result

    return cluster.run(leader, run())


def ask(cluster: Cluster, request: Any) -> list[Any]:
    async def run(node: Any) -> Any:
        return await cluster.group(node).query(request)

    return [cluster.run(node, run(node)) for node in cluster.nodes]


@pytest.mark.slow
def test_timers_fire_once_through_snapshots_and_leader_crashes() -> None:
    with simulated(Bell, snapshot_entries=5) as cluster:
        due = {f"{n:02}": execute(cluster, Bell.set(f"{n:02}", n / 4)) + 250 * n for n in range(24)}
        for _ in range(3):
            cluster.run_for(0.7)
            cluster.restart(cluster.leader)
        cluster.run_for(4)
        first, *others = ask(cluster, Bell.heard())
        assert others == [first, first]
        assert [key for key, _ in first] == list(due)
        assert all(time >= due[key] for key, time in first)
        assert first[-1][1] < due["23"] + 1500, "a new leader restarted the delay"


def test_quiescent_group_advances_query_time_and_wakes_for_a_timer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    returns(vars(Quiescence)["_is_worthwhile"], True).plant(monkeypatch)  # as with several groups
    with simulated(Bell) as cluster:
        start = execute(cluster, Bell.set("a", 5))
        cluster.run_for(2)
        assert all(1800 < now - start < 3500 for now in ask(cluster, Bell.now()))
        cluster.run_until(lambda: all(node.is_quiescent for node in cluster.nodes), limit=2)
        cluster.run_for(4)
        ((_, time),) = ask(cluster, Bell.heard())[0]
        assert 5000 <= time - start < 5300
