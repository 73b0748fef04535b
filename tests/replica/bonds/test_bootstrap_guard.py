"""A node without a log never bootstraps a second cluster beside the one that it should join."""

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
from mosaik.protocol.identity.key import KeyRing
from mosaik.replica.bonds.comparison import Comparisons
from mosaik.replica.bonds.handshake import Handshake
from mosaik.replica.bonds.wire import PROTOCOL, Comparison, comparison_codec
from mosaik.tickets import Ticket
from mosaik.transport import CloseReason, Link
from mosaik.transport.dial_errors import combine_errors
from tests.protocol.identity.validator import KIND, Validator
from tests.replica.bonds.discovering import add_node, count_to_seven, has_log
from tests.support.fakes import KEY, FakeStore, fast
from tests.support.members import AnyGroup, Members
from tests.support.probes import discovery_of, view_of
from tests.tickets.steps import requiring
from tests.waiting import leave_time, until

#: Several times the bootstrap delay of `fast`.
LONG_ENOUGH = 0.4
REQUIRE_TICKET = requiring(Validator(b"v"))


async def refusal(group: AnyGroup) -> GroupMismatch:
    with pytest.raises(GroupTerminated) as ended:
        await group.when().online()
    assert isinstance(ended.value.__cause__, GroupMismatch)
    return ended.value.__cause__


# -- settings outside the group id ------------------------------------------------------------------


async def test_node_with_other_local_settings_joins_and_logs_each_difference_once(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    first = await count_to_seven(
        members, consensus=fast(max_voters=1, on_state_loss="reset", dead_voter_timeout=9)
    )
    late = (await add_node(members, first)).join(consensus=fast(bootstrap_expect=3))
    await late.when().online()
    assert (await late.execute(Counter.Increment(1))).result == 8
    assert caplog.text.count("max_voters is 5 on this node and 1 in the group's log") == 1
    assert caplog.text.count("on_state_loss is 'block' on this node and 'reset'") == 1


@pytest.mark.slow
async def test_nodes_without_log_wait_for_largest_bootstrap_expect(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    first = await add_node(members)
    groups = [
        first.join(consensus=fast(bootstrap_expect=3)),
        (await add_node(members, first)).join(),
    ]
    await until(lambda: "2 of 3 nodes are ready to vote, as a peer's" in caplog.text)
    assert not any(map(has_log, groups))
    groups.append((await add_node(members, first)).join())
    await asyncio.gather(*(group.when().voter() for group in groups))


# -- other parameters or validators -----------------------------------------------------------------


@pytest.mark.slow_variants
@pytest.mark.parametrize("expect", [None, 1])
async def test_other_parameters_fail_join_and_running_node_logs_once(
    members: Members, expect: int | None, caplog: pytest.LogCaptureFixture
) -> None:
    first = await count_to_seven(members)
    # Without a delay, the bootstrap would come before the first dial is answered.
    other = fast(bootstrap_delay=0, max_missed_heartbeats=3, bootstrap_expect=expect)
    for _ in range(2):
        error = await refusal((await add_node(members, first)).join(consensus=other))
        assert error.peer == first.peer
        assert error.differences == {
            "max_missed_heartbeats": ("3", "10"),
            "bootstrap_delay": ("0.0 s", "0.1 s"),
        }
        assert "max_missed_heartbeats is 3 here and 10 there" in str(error)
    assert (await first.group.execute(Counter.Increment(1))).result == 8
    assert caplog.text.count("max_missed_heartbeats is 10 here and 3 there") == 1


async def test_explicit_bootstrap_expect_still_waits_for_first_dial(members: Members) -> None:
    first = await count_to_seven(members)
    secret = SecretKey.generate()
    members.world.hub.separate(secret.peer, first.peer)
    member = await add_node(members, first, identity=secret)
    late = member.join(consensus=fast(query_timeout=5, bootstrap_expect=1))
    await leave_time(LONG_ENOUGH)
    members.world.hub.heal()
    await refusal(late)


@pytest.mark.slow
async def test_mismatch_does_not_fail_node_whose_own_group_is_slow_to_answer(
    members: Members,
) -> None:
    home, secret = await count_to_seven(members), SecretKey.generate()
    first = await count_to_seven(members, consensus=fast(query_timeout=5))
    await first.network.discovery().dial(home.addresses[0])
    await until(lambda: home.peer in first.network.discovery().catalog())
    members.world.hub.separate(secret.peer, home.peer)
    late = (await add_node(members, first, identity=secret)).join()
    await leave_time(LONG_ENOUGH)
    members.world.hub.heal()
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


async def test_two_nodes_without_log_and_other_parameters_both_fail(members: Members) -> None:
    first = await add_node(members)
    one = first.join(consensus=fast(bootstrap_expect=2))
    two = (await add_node(members, first)).join(consensus=fast(query_timeout=5))
    assert (await refusal(one)).differences == {"query_timeout": ("1.0 s", "5.0 s")}
    assert (await refusal(two)).differences == {"query_timeout": ("5.0 s", "1.0 s")}


@pytest.mark.slow
async def test_nodes_with_logs_keep_running_and_new_node_joins_its_own_group(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    ours = await count_to_seven(members)
    theirs = await count_to_seven(members, consensus=fast(query_timeout=5))
    late = (await add_node(members, theirs, ours)).join()
    await late.when().online()
    await until(lambda: "query_timeout is 5.0 s here" in caplog.text)
    assert (await late.execute(Counter.Increment(1))).result == 8
    assert (await ours.group.execute(Counter.Increment(1))).result == 9
    assert (await theirs.group.execute(Counter.Increment(1))).result == 8


async def test_other_validator_is_named_when_both_hold_the_tickets(members: Members) -> None:
    first = await count_to_seven(members, ticket=b"v", steps=REQUIRE_TICKET)
    error = await refusal((await add_node(members, first, ticket=b"v")).join())
    assert error.differences == {"ticket.0": ("not set", Validator(b"v").signature.short)}


async def test_node_without_required_ticket_fails_and_learns_no_components(
    members: Members,
) -> None:
    first = await count_to_seven(
        members, consensus=fast(query_timeout=5), ticket=b"v", steps=REQUIRE_TICKET
    )
    error = await refusal((await add_node(members, first)).join())
    assert error.differences == {}
    assert "requires a ticket" in str(error)


async def test_key_holder_without_required_ticket_cannot_stop_bootstrap(members: Members) -> None:
    first = await count_to_seven(members)
    node = await add_node(members, first, ticket=b"v")
    guarded = node.join(consensus=fast(bootstrap_expect=1), steps=REQUIRE_TICKET)
    await guarded.when().online()
    assert (await guarded.execute(Counter.Increment(1))).result == 1


async def test_same_key_with_other_machine_bootstraps_independently(members: Members) -> None:
    first = await count_to_seven(members)
    config = fast(query_timeout=5, bootstrap_expect=1)
    other = (await add_node(members, first)).join(consensus=config, machine=NoOp())
    await other.when().online()


async def test_peer_without_key_cannot_stop_bootstrap_or_read_components(members: Members) -> None:
    """The peer lists a group of the family, and replies with the components of a real one."""
    ours = GroupConfig(KEY, fast(), Counter().signature())
    claimed = GroupConfig(KEY, fast(query_timeout=5), Counter().signature())
    outsider = (await add_node(members)).network
    dialled: list[Link] = []

    def answer(link: Link) -> None:
        dialled.append(link)
        link.send(comparison_codec.encode(Comparison(bytes(32), dict(claimed.components))))

    outsider.register(PROTOCOL, answer)
    discovery_of(outsider).add_groups(claimed.group_id)
    member = await add_node(members, outsider.addresses[0])
    await member.start(consensus=fast(bootstrap_expect=1))
    assert b"heartbeat" not in await dialled[0].receive(5)
    with pytest.raises(LinkClosed):
        await dialled[0].receive(5)

    link = await outsider.transport.dial(member.addresses[0], PROTOCOL)
    claimed.keys = KeyRing(GroupKey.generate())
    handshake = Handshake(claimed, outsider.peer, outsider.network_id, ours.group_id)
    handshake.start(link, outsider.discovery().catalog().local())
    with pytest.raises(LinkClosed) as closed:
        await link.receive(5)
    assert closed.value.code == CloseReason.INVALID_PROOF


@pytest.mark.usefixtures("short_claim_timeout")
async def test_slow_comparison_with_bootstrap_node_is_awaited(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    async def slowly(*arguments: Any, **more: Any) -> None:
        await leave_time(LONG_ENOUGH)
        await answer(*arguments, **more)

    answer = Comparisons.answer
    monkeypatch.setattr(Comparisons, "answer", slowly)
    first = await count_to_seven(members)
    await refusal((await add_node(members, first)).join(consensus=fast(query_timeout=5)))


# -- peers that list the group ----------------------------------------------------------------------


@pytest.mark.slow
async def test_new_node_waits_for_peer_that_is_opening_its_store(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, opened = FakeStore(), threading.Event()
    first = await count_to_seven(members, storage=store)
    await first.group.close()
    log = store.log
    monkeypatch.setattr(store, "log", lambda *arguments: opened.wait(20) and log(*arguments))  # pyright: ignore[reportUnknownLambdaType, reportUnknownArgumentType]  # passed on as they are
    first.join()
    late = (await add_node(members, first)).join()
    await leave_time(LONG_ENOUGH)
    bootstrapped = has_log(late)
    opened.set()
    assert not bootstrapped
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.slow
async def test_new_node_waits_for_unreachable_member_in_catalog(members: Members) -> None:
    first = await count_to_seven(members)
    relay = await add_node(members, first)
    await until(lambda: first.peer in relay.network.discovery().catalog())
    secret = SecretKey.generate()
    members.world.hub.separate(secret.peer, first.peer)
    late = (await add_node(members, relay, identity=secret)).join()
    await leave_time(LONG_ENOUGH)
    assert not has_log(late)
    members.world.hub.heal()
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.slow
@pytest.mark.usefixtures("short_claim_timeout")
async def test_node_refused_by_bootstrap_node_waits_for_its_ticket(
    caplog: pytest.LogCaptureFixture, members: Members
) -> None:
    first = await count_to_seven(members, ticket=b"v", steps=REQUIRE_TICKET)
    member = await add_node(members, first)
    late = member.join(steps=REQUIRE_TICKET)
    await until(lambda: "this node has a valid ticket" in caplog.text or has_log(late))
    assert not has_log(late)
    member.network.discovery().add_ticket(Ticket(KIND, b"v"))
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.slow
@pytest.mark.usefixtures("short_claim_timeout")
async def test_node_without_ticket_waits_for_members_behind_a_relay(
    caplog: pytest.LogCaptureFixture, members: Members
) -> None:
    first = await count_to_seven(members, ticket=b"v", steps=REQUIRE_TICKET)
    relay = await add_node(members, first)
    await until(lambda: first.peer in relay.network.discovery().catalog())
    member = await add_node(members, relay)
    late = member.join(steps=REQUIRE_TICKET)
    await until(lambda: "this node has a valid ticket" in caplog.text or has_log(late))
    assert not has_log(late)
    member.network.discovery().add_ticket(Ticket(KIND, b"v"))
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.usefixtures("short_claim_timeout")
async def test_node_that_stops_waiting_for_unreachable_member_warns(
    caplog: pytest.LogCaptureFixture, members: Members
) -> None:
    first = await count_to_seven(members)
    relay = await add_node(members, first)
    await until(lambda: first.peer in relay.network.discovery().catalog())
    secret = SecretKey.generate()
    members.world.hub.separate(secret.peer, first.peer)
    await (await add_node(members, relay, identity=secret)).start(
        consensus=fast(bootstrap_expect=1)
    )
    assert caplog.text.count(f"no handshake with {first.peer.short}") == 1


# -- bootstrap addresses ----------------------------------------------------------------------------


@pytest.mark.slow
async def test_node_waits_for_unanswered_bootstrap_address_and_then_joins(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    first = await count_to_seven(members)
    address = first.addresses[0]
    listener = members.world.hub.listening.pop(address)
    late = (await add_node(members, address)).join()
    await leave_time(LONG_ENOUGH)
    await until(lambda: "must answer" in caplog.text or has_log(late))
    assert not has_log(late)
    assert caplog.text.count(f"listed nodes that are down or unreachable: {address}") == 1
    members.world.hub.listening[address] = listener
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.slow
@pytest.mark.parametrize("links_stay_open", [False, True])
async def test_empty_node_at_the_only_bootstrap_address_is_found_before_it_bootstraps(
    members: Members, links_stay_open: bool
) -> None:
    config = fast(bootstrap_delay=3, max_voters=1)
    seed = await add_node(members)
    address = seed.addresses[0]
    # The general backoff is as long as after a long absence.
    slow = DiscoveryConfig(initial_backoff=15)
    member = await add_node(members, seed, discovery=slow)
    group = member.join(consensus=config._replace(bootstrap_expect=1))
    await group.when().online()
    await group.execute(Counter.Increment(7))
    await seed.start(consensus=config)
    if links_stay_open:
        members.world.hub.isolate(seed.peer)
        del members.world.hub.listening[address]
    else:
        await seed.stop()
    await leave_time(25)
    empty = await add_node(members)
    members.world.hub.listening[address] = members.world.hub.listening[empty.addresses[0]]
    late = empty.join(consensus=config)
    await late.when().online()
    assert await late.query(Counter.Value(), Consistency.STRONG) == 7


@pytest.mark.parametrize("source", ["code", "environment"])
async def test_explicit_bootstrap_expect_of_one_bootstraps_alone(
    members: Members, source: str
) -> None:
    """It joins by itself, because the harness always replaces the node's parameters."""
    environ = {"MOSAIK_CONSENSUS__BOOTSTRAP_EXPECT": "1", "MOSAIK_CONSENSUS__BOOTSTRAP_DELAY": "0"}
    member = await add_node(members, "nowhere", config=Config.load(environ=environ))
    stage = member.network.groups().with_key(KEY)
    if source == "code":
        stage = stage.with_consensus_config(fast(bootstrap_expect=1).deprioritize_leadership())
    async with stage.join() as group:
        await group.when().online()


@pytest.mark.parametrize(
    ("expect", "bootstrap", "warns"),
    [(None, [], False), (None, ["nowhere"], False), (1, [], False), (1, ["nowhere"], True)],
)
async def test_durable_node_warns_only_if_it_may_bootstrap_alone_by_mistake(
    members: Members,
    caplog: pytest.LogCaptureFixture,
    expect: int | None,
    bootstrap: list[str],
    warns: bool,
) -> None:
    config = fast(bootstrap_expect=expect)
    group = (await add_node(members, *bootstrap)).join(consensus=config, storage=FakeStore())
    await until(lambda: view_of(group) is not None)
    assert ("bootstrap_expect is 1" in caplog.text) == warns


def test_copied_config_keeps_bootstrap_expect_unset() -> None:
    assert fast().with_leadership(Observer()).deprioritize_leadership().bootstrap_expect is None


@pytest.mark.slow_variants
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "0.0.0.0"])
async def test_own_address_alone_does_not_count_as_other_node(members: Members, host: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    member = await add_node(members, f"{host}:{port}", listen=f"127.0.0.1:{port}", transport=None)
    await member.start()


@pytest.mark.parametrize(("other", "own"), [("[::1]:1", True), ("10.0.0.2:1", False)])
def test_name_is_own_only_if_no_other_host_of_that_family_failed(other: str, own: bool) -> None:
    failures = {
        "10.0.0.1:1": DialError("", DialCause.SELF),
        other: DialError("", DialCause.REFUSED),
    }
    assert (combine_errors("name:1", PROTOCOL, failures).cause is DialCause.SELF) is own
