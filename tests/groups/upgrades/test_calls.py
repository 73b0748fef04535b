"""The calls of members and clients while three members move to code with unmarked changes.

Rollouts run in the simulator, which repeats the timing of calls and restarts exactly.
"""

from typing import Any

import pytest

from mosaik import IdempotencyConflict, Unknown
from mosaik.errors import (
    AdditionNotInForce,
    CodecError,
    CommandFailed,
    ConfigError,
    GroupMismatch,
    VersionNotInForce,
)
from mosaik.protocol.calls.command_codec import CommandCodec
from mosaik.testing import MachineHarness
from tests.client.processes import ClientProcess
from tests.groups.upgrades.rollout import NEW, OLD, UNTIL_TIMER, assert_refused, rollout
from tests.groups.upgrades.shop import EDITS, SOURCE
from tests.machines.schema.calls.support import release
from tests.simulation.world.node import SimNode
from tests.support.probes import counters_of

URGENT = release(SOURCE, *EDITS, ("urgent: bool = False", "urgent: bool = True"))
RETYPED = release(SOURCE, *EDITS, ("bool = False", "str = 'yes'"))
PLAIN = release(SOURCE, ("class Request(BaseModel)", "@dataclass\nclass Request"))


@pytest.mark.slow
@pytest.mark.parametrize("is_leader_new", [False, True])
def test_only_the_calls_that_need_an_addition_wait_for_every_member(is_leader_new: bool) -> None:
    early = {
        "urgent": NEW.put("x", urgent=True),
        "note": NEW.Shop.put(NEW.Request(name="x", note="?")),
        "gift": NEW.put("x", kind="gift"),
        "empty": NEW.Shop.empty(),
    }
    with rollout() as group:
        old, new, other = group.nodes
        group.deploy(NEW, new, other, leader=other if is_leader_new else old)
        for caller in (new, group.client(NEW)):
            first, *refused, last = group.execute(
                caller, NEW.put("a"), *early.values(), NEW.put("b")
            )
            assert (first, last) == ("a", "b")
            for name, outcome in zip(early, refused, strict=True):
                assert_refused(outcome, name)
            assert_refused(group.execute(caller, early["urgent"], key="kept")[0], "urgent")
        assert group.execute(old, OLD.put("c")) == ["c"]
        counters = counters_of(group.cluster.group(group.cluster.leader))
        assert counters.commands_failed == 0

        group.deploy(NEW, old)
        assert group.execute(new, early["urgent"], key="kept") == ["x!"]
        assert group.calls() == ["a", "b", "a", "b", "c", "x!"]


@pytest.mark.slow
def test_refused_call_leaves_its_key_unused() -> None:
    with rollout() as group:
        old, new, _ = group.nodes
        group.deploy(NEW, new, leader=new)
        (refused,) = group.execute(new, NEW.put("x", urgent=True), key="kept")
        assert isinstance(refused, VersionNotInForce)
        assert group.execute(old, OLD.put("y"), key="kept") == ["y"]


@pytest.mark.slow
def test_retry_matches_its_key_whichever_release_sends_and_leads() -> None:
    keys: list[str] = []

    def use_every_key(*callers: tuple[Any, SimNode | ClientProcess]) -> None:
        for module, caller in callers:
            keys.append(str(len(keys)))
            for key in keys:
                assert group.execute(caller, module.put(key), key=key) == [key]

    with rollout() as group:
        old, new, other = group.nodes
        clients = (OLD, group.client(OLD)), (NEW, group.client(NEW))
        use_every_key((OLD, old), *clients)
        group.deploy(NEW, new, other, leader=old)
        use_every_key((NEW, new), (OLD, old), *clients)
        group.deploy(NEW, leader=new)
        use_every_key((NEW, new), (NEW, other), (OLD, old), *clients)
        group.deploy(NEW, old, leader=new)
        use_every_key((NEW, new), (NEW, old), *clients)
        (other_call,) = group.execute(new, NEW.put("0", urgent=True), key="0")
        assert isinstance(other_call, IdempotencyConflict)
        assert group.calls() == keys


@pytest.mark.slow
def test_old_client_and_old_timer_keep_the_recorded_default_after_it_is_edited() -> None:
    with rollout() as group:
        client = group.client(OLD)
        group.execute(client, OLD.Shop.later("timer", False))
        group.deploy(NEW, *group.nodes)
        group.deploy(URGENT, *group.nodes)
        assert group.execute(client, OLD.put("old"), key="old") == ["old"]
        assert group.execute(group.nodes[0], URGENT.put("old", urgent=False), key="old") == ["old"]
        assert group.execute(group.nodes[0], URGENT.put("new")) == ["new!"]
        group.cluster.run_for(UNTIL_TIMER)
        assert group.calls() == ["old", "new!", "timer"]


@pytest.mark.slow
def test_timer_of_a_new_leader_fires_on_an_old_one() -> None:
    with rollout() as group:
        old, new, _ = group.nodes
        group.deploy(NEW, new, leader=new)
        # The second would schedule an argument that is not in force, so an old leader gets it.
        outcomes = group.execute(new, NEW.Shop.later("a", False), NEW.Shop.later("b", True))
        assert isinstance(outcomes[1], CommandFailed)
        assert group.cluster.leader is not new
        group.deploy(OLD, leader=old)
        group.cluster.run_for(UNTIL_TIMER)
        assert group.calls() == ["a"]


@pytest.mark.slow
def test_removed_command_is_refused_without_an_effect() -> None:
    with rollout() as group:
        old, new, _ = group.nodes
        group.deploy(NEW, new, leader=new)
        for caller in (old, group.client(OLD)):
            first, refused, last = group.execute(
                caller, OLD.put("a"), OLD.Shop.clear(), OLD.put("b")
            )
            assert_refused(refused, "update the caller")
            assert (first, last) == ("a", "b")
        assert group.calls() == ["a", "b"] * 2


@pytest.mark.slow
@pytest.mark.parametrize(("first", "second"), [(OLD, PLAIN), (PLAIN, OLD)])
def test_calls_and_timers_survive_a_change_between_model_and_dataclass(
    first: Any, second: Any
) -> None:
    with rollout(first) as group:
        old, new, other = group.nodes
        client = group.client(first)
        group.execute(client, first.Shop.later("timer", False))
        for leader in (old, new):
            group.deploy(second, new, leader=leader)
            assert group.execute(old, first.put("a")) + group.execute(new, second.put("b")) == [
                "a",
                "b",
            ]
        group.deploy(second, old, other)
        assert group.execute(client, first.put("c")) == ["c"]
        group.cluster.run_for(UNTIL_TIMER)
        assert group.calls()[-1] == "timer"


@pytest.mark.slow
def test_client_queries_older_and_newer_members() -> None:
    with rollout() as group:
        old, new = group.client(OLD), group.client(NEW)
        assert new.run(lambda client: client.query(NEW.Shop.everything())) == []
        with pytest.raises(VersionNotInForce, match=r"lacks the argument Shop.everything\(start\)"):
            new.run(lambda client: client.query(NEW.Shop.everything(1)))
        with pytest.raises(VersionNotInForce, match=r"lacks the query Shop\.count"):
            new.run(lambda client: client.query(NEW.Shop.count()))
        group.deploy(NEW, *group.nodes)
        assert new.run(lambda client: client.query(NEW.Shop.count())) == 0
        assert old.run(lambda client: client.query(OLD.Shop.speed())) == Unknown("", "fast")


@pytest.mark.slow
@pytest.mark.parametrize("edit", [("size: int", "size: str"), ("size: int = 1", "who: str")])
def test_client_and_member_with_incompatible_commands_refuse_each_other(
    edit: tuple[str, str],
) -> None:
    required = ("size: int = 1", "size: int = 1\n    who: str")
    for members, client in ((OLD, release(SOURCE, edit)), (release(SOURCE, required), OLD)):
        with rollout(members) as group, pytest.raises(GroupMismatch, match=r"put\(request\."):
            group.client(client).run(lambda client: client.connect())


def test_leader_refuses_a_forwarded_batch_only_if_it_is_malformed() -> None:
    codec = CommandCodec(OLD.Shop())
    (newer,) = CommandCodec(NEW.Shop()).encode([NEW.put("x", urgent=True)])
    codec.check_forwarded([newer])
    with pytest.raises(CodecError):
        codec.check_all([newer])  # from a client
    start = b"\x82\xa1@\xa3put\xa1x"
    oversized = start + b"\xc6" + (5 << 20).to_bytes(4) + bytes(5 << 20)
    for payload in (newer[:-1], b"\x80", b"\x01", start + b"\x91" * 500 + b"\x01", oversized):
        with pytest.raises(CodecError):
            codec.check_forwarded([newer, payload])


def test_harness_judges_a_call_as_the_leader_does() -> None:
    harness: Any = MachineHarness(OLD.Shop)
    harness.execute(OLD.Shop.later("timer", False))
    harness.restart(NEW.Shop, rollout=True)
    with pytest.raises(AdditionNotInForce, match=r"it needs the argument Shop.put\(urgent\)"):
        harness.execute(NEW.put("x", urgent=True))
    harness.upgrade()
    harness.restart(URGENT.Shop)
    harness.execute(URGENT.put("x"))
    harness.advance(60)
    assert harness.query(URGENT.Shop.everything()) == ["x!", "timer"]


def test_timer_keeps_an_argument_whose_default_is_edited_before_it_is_in_force() -> None:
    harness: Any = MachineHarness(OLD.Shop)
    harness.restart(NEW.Shop, rollout=True)
    harness.execute(NEW.Shop.later("early", False))
    harness.advance(30)
    harness.execute(NEW.Shop.later("late", False))
    harness.restart(URGENT.Shop, rollout=True)
    with pytest.raises(AdditionNotInForce, match="urgent"):
        harness.execute(URGENT.put("x"))
    harness.execute(URGENT.put("x", urgent=False))
    harness.advance(30)
    harness.upgrade()
    harness.advance(60)
    assert harness.query(URGENT.Shop.everything()) == ["x", "early", "late"]


@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_default_of_an_abandoned_argument_binds_no_later_one(is_rolled_back: bool) -> None:
    harness: Any = MachineHarness(OLD.Shop)
    harness.execute(OLD.Shop.later("timer", False))
    harness.restart(NEW.Shop, rollout=True)
    if is_rolled_back:
        harness.restart(OLD.Shop)
    other = URGENT if is_rolled_back else RETYPED
    harness.restart(other.Shop)
    harness.advance(60)
    assert harness.query(other.Shop.everything()) == ["timer!"]


@pytest.mark.slow
def test_retry_matches_its_key_at_a_leader_that_lacks_the_command() -> None:
    with rollout() as group:
        group.deploy(NEW, *group.nodes)
        caller, leader, _ = group.nodes
        assert group.execute(caller, NEW.put("a"), key="k") == ["a"]
        group.deploy(
            release(SOURCE, *EDITS, ("def put(self", "def add(self")), leader, leader=leader
        )
        assert group.execute(caller, NEW.put("a"), key="k") == ["a"]


def test_code_whose_type_excludes_the_pending_default_of_a_timer_is_refused() -> None:
    harness: Any = MachineHarness(OLD.Shop)
    harness.restart(NEW.Shop, rollout=True)
    harness.execute(NEW.Shop.later("timer", False))
    with pytest.raises(ConfigError, match=r"urgent.* does not allow the default"):
        harness.restart(RETYPED.Shop)
    both = release(SOURCE, *EDITS, ("bool = False", "bool | str = 'yes'"))
    harness.restart(both.Shop)
    harness.advance(60)
    assert harness.query(both.Shop.everything()) == ["timer"]


@pytest.mark.slow
def test_timer_keeps_its_pending_default_under_a_running_leader_with_another_type() -> None:
    with rollout() as group:
        first, second, third = group.nodes
        group.deploy(RETYPED, second, leader=first)
        group.deploy(NEW, third, leader=third)
        group.execute(third, NEW.Shop.later("timer", False))
        group.deploy(RETYPED, leader=second)
        group.cluster.run_for(UNTIL_TIMER)
        assert group.calls() == []
        group.deploy(NEW, first, second)
        group.cluster.run_for(UNTIL_TIMER)
        assert group.calls() == ["timer"]
