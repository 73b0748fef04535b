"""A node without a log never bootstraps a second cluster beside the one that it should join."""

from __future__ import annotations

import asyncio
import socket
import threading
from typing import Any

import pytest

from mosaik import Consistency, GroupMismatch, GroupTerminated
from mosaik.config import Config
from mosaik.discovery import DiscoveryConfig
from mosaik.errors import DialCause, DialError, LinkClosed
from mosaik.groups import GroupConfig, GroupKey, Observer
from mosaik.machines import Counter, NoOp
from mosaik.primitives.peer import SecretKey
from mosaik.replica.bonds.comparison import Comparisons
from mosaik.replica.bonds.handshake import Handshake
from mosaik.replica.bonds.wire import PROTOCOL, Comparison, comparison_codec
from mosaik.replica.identity.key import KeyRing
from mosaik.tickets import Ticket
from mosaik.transport import CloseReason, Link
from mosaik.transport.dial_errors import combine_errors
from tests.replica.bonds.discovering import AnyGroup, Nodes, has_log, nodes
from tests.replica.identity.validator import KIND, Validator
from tests.support.fakes import KEY, FakeStore, fast
from tests.support.probes import discovery_of, view_of
from tests.waiting import leave_time, until

__all__ = ["nodes"]

#: Several times the bootstrap delay of `fast`.
LONG_ENOUGH = 0.4


async def refusal(group: AnyGroup) -> GroupMismatch:
    with pytest.raises(GroupTerminated) as ended:
        await group.when().online()
    assert isinstance(ended.value.__cause__, GroupMismatch)
    return ended.value.__cause__


# -- settings outside the group id ------------------------------------------------------------------


async def test_node_with_other_local_settings_joins_and_logs_each_difference_once(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    await nodes.running(fast(max_voters=1, on_state_loss="reset", dead_voter_timeout=9))
    late = nodes.join(await nodes.start(nodes.first), fast(bootstrap_expect=3))
    await late.when().online()
    assert (await late.execute(Counter.Increment(1))).result == 8
    assert caplog.text.count("max_voters is 5 on this node and 1 in the group's log") == 1
    assert caplog.text.count("on_state_loss is 'block' on this node and 'reset'") == 1


@pytest.mark.slow
async def test_nodes_without_log_wait_for_largest_bootstrap_expect(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    first = await nodes.start()
    groups = [nodes.join(first, fast(bootstrap_expect=3)), nodes.join(await nodes.start(first))]
    await until(lambda: "2 of the 3 nodes that a peer's bootstrap_expect" in caplog.text)
    assert not any(map(has_log, groups))
    groups.append(nodes.join(await nodes.start(first)))
    await asyncio.gather(*(group.when().voter() for group in groups))


# -- other parameters or validators -----------------------------------------------------------------


@pytest.mark.slow_variants
@pytest.mark.parametrize("expect", [None, 1])
async def test_other_parameters_fail_join_and_running_node_logs_once(
    nodes: Nodes, expect: int | None, caplog: pytest.LogCaptureFixture
) -> None:
    running = await nodes.running()
    # Without a delay, the bootstrap would come before the first dial is answered.
    other = fast(bootstrap_delay=0, max_missed_heartbeats=3, bootstrap_expect=expect)
    for _ in range(2):
        error = await refusal(nodes.join(await nodes.start(nodes.first), other))
        assert error.peer == nodes.first.peer
        assert error.differences == {
            "max_missed_heartbeats": ("3", "10"),
            "bootstrap_delay": ("0.0 s", "0.1 s"),
        }
        assert "max_missed_heartbeats is 3 here and 10 there" in str(error)
    assert (await running.execute(Counter.Increment(1))).result == 8
    assert caplog.text.count("max_missed_heartbeats is 10 here and 3 there") == 1


async def test_explicit_bootstrap_expect_still_waits_for_first_dial(nodes: Nodes) -> None:
    await nodes.running()
    secret = SecretKey.generate()
    nodes.hub.separate(secret.peer, nodes.first.peer)
    network = await nodes.start(nodes.first, identity=secret)
    late = nodes.join(network, fast(query_timeout=5, bootstrap_expect=1))
    await leave_time(LONG_ENOUGH)
    nodes.hub.heal()
    await refusal(late)


@pytest.mark.slow
async def test_mismatch_does_not_fail_node_whose_own_group_is_slow_to_answer(nodes: Nodes) -> None:
    await nodes.running()
    home, secret = nodes.first, SecretKey.generate()
    await nodes.running(fast(query_timeout=5))
    await nodes.first.discovery().dial(home.addresses[0])
    await until(lambda: home.peer in nodes.first.discovery().catalog())
    nodes.hub.separate(secret.peer, home.peer)
    late = nodes.join(await nodes.start(nodes.first, identity=secret))
    await leave_time(LONG_ENOUGH)
    nodes.hub.heal()
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


async def test_two_nodes_without_log_and_other_parameters_both_fail(nodes: Nodes) -> None:
    first = await nodes.start()
    one = nodes.join(first, fast(bootstrap_expect=2))
    two = nodes.join(await nodes.start(first), fast(query_timeout=5))
    assert (await refusal(one)).differences == {"query_timeout": ("1.0 s", "5.0 s")}
    assert (await refusal(two)).differences == {"query_timeout": ("5.0 s", "1.0 s")}


async def test_nodes_with_logs_keep_running_and_new_node_joins_its_own_group(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    ours = await nodes.running()
    home = nodes.first
    theirs = await nodes.running(fast(query_timeout=5))
    late = nodes.join(await nodes.start(nodes.first, home))
    await late.when().online()
    await until(lambda: "query_timeout is 5.0 s here" in caplog.text)
    assert (await late.execute(Counter.Increment(1))).result == 8
    assert (await ours.execute(Counter.Increment(1))).result == 9
    assert (await theirs.execute(Counter.Increment(1))).result == 8


async def test_other_validator_is_named_when_both_hold_the_tickets(nodes: Nodes) -> None:
    await nodes.running(requires=b"v")
    error = await refusal(nodes.join(await nodes.start(nodes.first, ticket=b"v")))
    assert error.differences == {"ticket.0": ("not set", Validator(b"v").signature.hex())}


async def test_node_without_required_ticket_fails_and_learns_no_components(nodes: Nodes) -> None:
    await nodes.running(fast(query_timeout=5), requires=b"v")
    error = await refusal(nodes.join(await nodes.start(nodes.first)))
    assert error.differences == {}
    assert "requires a ticket" in str(error)


async def test_key_holder_without_required_ticket_cannot_stop_bootstrap(nodes: Nodes) -> None:
    await nodes.running()
    guarded = nodes.join(await nodes.start(nodes.first, ticket=b"v"), requires=b"v")
    await guarded.when().online()
    assert (await guarded.execute(Counter.Increment(1))).result == 1


async def test_same_key_with_other_machine_bootstraps_independently(nodes: Nodes) -> None:
    await nodes.running()
    other = nodes.join(await nodes.start(nodes.first), fast(query_timeout=5), machine=NoOp())
    await other.when().online()


async def test_peer_without_key_cannot_stop_bootstrap_or_read_components(nodes: Nodes) -> None:
    """The peer lists a group of the family, and replies with the components of a real one."""
    ours = GroupConfig(KEY, fast(), Counter().signature())
    claimed = GroupConfig(KEY, fast(query_timeout=5), Counter().signature())
    outsider = await nodes.start()
    dialled: list[Link] = []

    def answer(link: Link) -> None:
        dialled.append(link)
        link.send(comparison_codec.encode(Comparison(bytes(32), dict(claimed.components))))

    outsider.register(PROTOCOL, answer)
    discovery_of(outsider).add_groups(claimed.group_id)
    network = await nodes.start(outsider)
    await nodes.join(network).when().online()
    assert b"heartbeat" not in await dialled[0].receive(5)
    with pytest.raises(LinkClosed):
        await dialled[0].receive(5)

    link = await outsider.transport.dial(network.addresses[0], PROTOCOL)
    claimed.keys = KeyRing(GroupKey.generate())
    handshake = Handshake(claimed, outsider.peer, outsider.network_id, ours.group_id)
    handshake.start(link, outsider.discovery().catalog().local())
    with pytest.raises(LinkClosed) as closed:
        await link.receive(5)
    assert closed.value.code == CloseReason.INVALID_PROOF


@pytest.mark.usefixtures("short_claim_timeout")
async def test_slow_comparison_with_bootstrap_node_is_awaited(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def slowly(*arguments: Any, **more: Any) -> None:
        await leave_time(LONG_ENOUGH)
        await answer(*arguments, **more)

    answer = Comparisons.answer
    monkeypatch.setattr(Comparisons, "answer", slowly)
    await nodes.running()
    await refusal(nodes.join(await nodes.start(nodes.first), fast(query_timeout=5)))


# -- peers that list the group ----------------------------------------------------------------------


@pytest.mark.slow
async def test_new_node_waits_for_peer_that_is_opening_its_store(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, opened = FakeStore(), threading.Event()
    await (await nodes.running(store=store)).close()
    log = store.log
    monkeypatch.setattr(store, "log", lambda *arguments: opened.wait(20) and log(*arguments))  # pyright: ignore[reportUnknownLambdaType, reportUnknownArgumentType]  # passed on as they are
    nodes.join(nodes.first, store=store)
    late = nodes.join(await nodes.start(nodes.first))
    await leave_time(LONG_ENOUGH)
    bootstrapped = has_log(late)
    opened.set()
    assert not bootstrapped
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.slow
async def test_new_node_waits_for_unreachable_member_in_catalog(nodes: Nodes) -> None:
    await nodes.running()
    relay = await nodes.start(nodes.first)
    await until(lambda: nodes.first.peer in relay.discovery().catalog())
    secret = SecretKey.generate()
    nodes.hub.separate(secret.peer, nodes.first.peer)
    late = nodes.join(await nodes.start(relay, identity=secret))
    await leave_time(LONG_ENOUGH)
    assert not has_log(late)
    nodes.hub.heal()
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.slow
@pytest.mark.usefixtures("short_claim_timeout")
async def test_node_refused_by_bootstrap_node_waits_for_its_ticket(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    await nodes.running(requires=b"v")
    network = await nodes.start(nodes.first)
    late = nodes.join(network, requires=b"v")
    await until(lambda: "this node has a valid ticket" in caplog.text or has_log(late))
    assert not has_log(late)
    network.discovery().add_ticket(Ticket(KIND, b"v"))
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.slow
@pytest.mark.usefixtures("short_claim_timeout")
async def test_node_without_ticket_waits_for_members_behind_a_relay(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    await nodes.running(requires=b"v")
    relay = await nodes.start(nodes.first)
    await until(lambda: nodes.first.peer in relay.discovery().catalog())
    network = await nodes.start(relay)
    late = nodes.join(network, requires=b"v")
    await until(lambda: "this node has a valid ticket" in caplog.text or has_log(late))
    assert not has_log(late)
    network.discovery().add_ticket(Ticket(KIND, b"v"))
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.usefixtures("short_claim_timeout")
async def test_node_that_stops_waiting_for_unreachable_member_warns(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    await nodes.running()
    relay = await nodes.start(nodes.first)
    await until(lambda: nodes.first.peer in relay.discovery().catalog())
    secret = SecretKey.generate()
    nodes.hub.separate(secret.peer, nodes.first.peer)
    await nodes.join(await nodes.start(relay, identity=secret)).when().online()
    assert caplog.text.count(f"no handshake with {nodes.first.peer.short}") == 1


# -- bootstrap addresses ----------------------------------------------------------------------------


@pytest.mark.slow
async def test_node_waits_for_unanswered_bootstrap_address_and_then_joins(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    await nodes.running()
    address = nodes.first.addresses[0]
    listener = nodes.hub.listening.pop(address)
    late = nodes.join(await nodes.start(address))
    await leave_time(LONG_ENOUGH)
    await until(lambda: "waiting for an answer" in caplog.text or has_log(late))
    assert not has_log(late)
    assert caplog.text.count(f"waiting for an answer from a bootstrap address ({address})") == 1
    nodes.hub.listening[address] = listener
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.slow
@pytest.mark.parametrize("links_stay_open", [False, True])
async def test_empty_node_at_the_only_bootstrap_address_is_found_before_it_bootstraps(
    nodes: Nodes, links_stay_open: bool
) -> None:
    config = fast(bootstrap_delay=3, max_voters=1)
    seed = await nodes.start()
    address = seed.addresses[0]
    # The general backoff is as long as after a long absence.
    slow = DiscoveryConfig(initial_backoff=15)
    group = nodes.join(await nodes.start(seed, discovery=slow), config)
    await group.when().online()
    await group.execute(Counter.Increment(7))
    await nodes.join(seed, config).when().online()
    if links_stay_open:
        nodes.hub.isolate(seed.peer)
        del nodes.hub.listening[address]
    else:
        await seed.close()
    await leave_time(25)
    empty = await nodes.start()
    nodes.hub.listening[address] = nodes.hub.listening[empty.addresses[0]]
    late = nodes.join(empty, config)
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.parametrize("source", ["code", "environment"])
async def test_explicit_bootstrap_expect_of_one_bootstraps_alone(nodes: Nodes, source: str) -> None:
    environ = {"MOSAIK_CONSENSUS__BOOTSTRAP_EXPECT": "1", "MOSAIK_CONSENSUS__BOOTSTRAP_DELAY": "0"}
    network = await nodes.start("nowhere", config=Config.load(environ=environ))
    stage = network.groups().with_key(KEY)
    if source == "code":
        stage = stage.with_consensus_config(fast(bootstrap_expect=1).deprioritize_leadership())
    async with stage.join() as group:
        await group.when().online()


@pytest.mark.parametrize(
    ("expect", "bootstrap", "warns"),
    [(None, [], True), (None, ["nowhere"], False), (1, [], False), (1, ["nowhere"], True)],
)
async def test_durable_node_warns_only_if_it_may_bootstrap_alone_by_mistake(
    nodes: Nodes,
    caplog: pytest.LogCaptureFixture,
    expect: int | None,
    bootstrap: list[str],
    warns: bool,
) -> None:
    config = fast(bootstrap_expect=expect)
    group = nodes.join(await nodes.start(*bootstrap), config, store=FakeStore())
    await until(lambda: view_of(group) is not None)
    assert ("bootstrap_expect is 1" in caplog.text) == warns


def test_copied_config_keeps_bootstrap_expect_unset() -> None:
    assert fast().with_leadership(Observer()).deprioritize_leadership().bootstrap_expect is None


@pytest.mark.slow_variants
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "0.0.0.0"])
async def test_own_address_alone_does_not_count_as_other_node(nodes: Nodes, host: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    network = await nodes.start(f"{host}:{port}", listen=f"127.0.0.1:{port}", transport=None)
    await nodes.join(network).when().online()


@pytest.mark.parametrize(("other", "own"), [("[::1]:1", True), ("10.0.0.2:1", False)])
def test_name_is_own_only_if_no_other_host_of_that_family_failed(other: str, own: bool) -> None:
    failures = {
        "10.0.0.1:1": DialError("", DialCause.SELF),
        other: DialError("", DialCause.REFUSED),
    }
    assert (combine_errors("name:1", PROTOCOL, failures).cause is DialCause.SELF) is own
