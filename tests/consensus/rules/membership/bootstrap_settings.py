"""When replicas with different settings bootstrap, which of them leads, and which settings apply."""

from dataclasses import replace

import pytest

from mosaik.consensus import Bonded, BootstrapGate, BootstrapProgress, Parameters
from mosaik.consensus.faults import volatile
from mosaik.consensus.membership import (
    bootstrap,
    reconfigure,
)
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import GroupSettings
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, feed, group, voters
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, skips
from tests.simulation.core import Property

__all__: list[str] = []


@rule(
    "replicas without a log use the largest `bootstrap_expect` among them, even while its node is down",
    bug(
        "each uses its own",
        replaces(bootstrap._expected_voters, lambda core: core.parameters.bootstrap_expect),
    ),
)
def largest_bootstrap_expect_applies() -> None:
    transcript = Transcript()
    do(transcript, "node 1 expect=1", "node 2 expect=3", "bond all", "run 3", "crash 2", "run 3")
    assert core_of(transcript, 1).is_uninitialized
    do(transcript, "start 2", "node 3 expect=1", "bond all", "run 3")
    assert core_of(transcript, 1).is_bootstrap_committed
    assert len(core_of(transcript, 1).configuration.voters) == 3


@rule(
    "a peer's larger `bootstrap_expect` raises the proposer's `max_voters`",
    bug(
        "the proposer keeps its own limit",
        replaces(bootstrap._initial_settings, lambda core: core.settings),
    ),
)
def max_voters_makes_room_for_expected_voters() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=1)
    do(transcript, "node 1 2")
    transcript.scenario = replace(transcript.scenario, max_voters=3)
    do(transcript, "node 3 expect=3", "bond all", "run 1")
    assert core_of(transcript, 1).is_leader
    assert len(core_of(transcript, 1).configuration.voters) == 3


@rule(
    "a replica neither proposes nor accepts while its gate is closed",
    bug("the gate is ignored", skips(bootstrap.on_gate)),
)
def closed_gate_stops_bootstrap() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 expect=2")
    feed(transcript, 1, BootstrapGate(closed=True))
    do(transcript, "bond all", "run 2")
    assert core_of(transcript, 1).is_uninitialized
    feed(transcript, 1, BootstrapGate())
    do(transcript, "run 1")
    assert core_of(transcript, 1).is_bootstrap_committed


def listing(transcript: Transcript, listed: list[int], *numbers: int) -> None:
    """Let these nodes list the others in ``listed``. A node that does not exist yet has not been reached."""
    peers = {node.name: node.peer for node in transcript.nodes.values()}
    for number in numbers:
        others = tuple(peers.get(f"n{each}") for each in listed if each != number)
        feed(transcript, number, BootstrapGate(listed=others, has_fixed_port=True))


def has_proposed(transcript: Transcript, number: int) -> bool:
    core = core_of(transcript, number)
    return not core.is_uninitialized or core.me.incarnation > 0


@rule(
    "a replica waits a bootstrap delay after it has first reached a listed node",
    bug("it does not wait", returns(bootstrap._is_isolated, False)),
)
def first_answer_delays_bootstrap() -> None:
    transcript = Transcript()
    do(transcript, "node 1")
    listing(transcript, [1, 2], 1)
    do(transcript, "run 5", "node 2 observer", "bond all")
    listing(transcript, [1, 2], 1)
    do(transcript, "run 0.4")
    assert core_of(transcript, 1).is_uninitialized
    do(transcript, "run 0.2")
    assert core_of(transcript, 1).is_bootstrap_committed


@rule(
    "a durable replica without `bootstrap_expect` waits for every node that it lists",
    bug("it waits for no other node", returns(bootstrap._needed_answers, 0)),
    bug("it waits for a majority", returns(bootstrap._needed_answers, 2)),
)
def all_listed_nodes_bootstrap() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3")
    listing(transcript, [1, 2, 3, 4], 1, 2, 3)
    do(transcript, "bond all", "run 5")
    assert not has_proposed(transcript, 1)
    assert bootstrap.progress(core_of(transcript, 1)).unanswered == 1
    do(transcript, "node 4")
    listing(transcript, [1, 2, 3, 4], 1, 2, 3, 4)
    do(transcript, "bond all", "run 3")
    assert voters(transcript, 1) == [1, 2, 3, 4]


@rule(
    "a volatile replica without `bootstrap_expect` waits for a majority of its list, itself included",
    bug("it waits for half", returns(bootstrap._needed_answers, 1)),
    bug("it waits for all", returns(bootstrap._needed_answers, 3)),
)
def majority_of_listed_volatile_nodes_bootstraps() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 volatile")
    listing(transcript, [1, 2, 3, 4], 1, 2)
    do(transcript, "bond all", "run 5")
    assert not has_proposed(transcript, 1)
    do(transcript, "node 3 volatile")
    listing(transcript, [1, 2, 3, 4], 1, 2, 3)
    do(transcript, "bond all", "run 3")
    assert voters(transcript, 1) == [1, 2, 3]


@rule(
    "a listed observer or volatile replica has answered, although it does not vote",
    bug(
        "only voters answer",
        edits(bootstrap._unanswered, "peer in core.peers and", "False and"),
    ),
)
def listed_non_voters_answer() -> None:
    transcript = Transcript()
    do(transcript, "node 1", "node 2 observer", "node 3 volatile")
    listing(transcript, [1, 2, 3], 1, 2, 3)
    do(transcript, "bond all", "run 3")
    assert voters(transcript, 1) == [1]


@rule(
    "a node that is not listed does not stand in for a listed one",
    bug(
        "any peer counts",
        edits(bootstrap._unanswered, "listed = _listed(core)", "listed = core.peers"),
    ),
)
def unlisted_node_does_not_answer() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3")
    listing(transcript, [1, 2, 4], 1, 2)
    do(transcript, "bond all", "run 5")
    assert not any(has_proposed(transcript, number) for number in (1, 2, 3))


@rule(
    "a listed node has not answered before it says that it has no log",
    bug(
        "to be connected is enough",
        edits(bootstrap._unanswered, "_has_no_log(core, core.peers[peer])", "True"),
    ),
)
def silent_listed_node_has_not_answered() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2", "crash 2")
    listing(transcript, [1, 2], 1)
    feed(transcript, 1, Bonded(transcript._one("2").peer))
    do(transcript, "run 10")
    assert not has_proposed(transcript, 1)


@rule(
    "a replica makes no proposal while another candidate waits for its list, and makes one right after",
    bug("the peer does not say that it waits", skips(bootstrap._update_status)),
    bug("the peer is ignored", returns(bootstrap._waiting_peers, ())),
    bug(
        "the peer does not say that it is ready",
        edits(bootstrap._update_status, "core.announce()", "pass"),
    ),
)
def list_of_a_peer_applies() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2")
    listing(transcript, [1, 2, 3], 2)
    do(transcript, "bond all", "run 10.1")
    assert not has_proposed(transcript, 1)
    waiting = bootstrap.progress(core_of(transcript, 1))
    assert waiting.waiting_peers == (core_of(transcript, 2).me.peer,)
    assert waiting.lacks_nodes
    listing(transcript, [1, 2], 2)
    do(transcript, "run 0.3")
    assert voters(transcript, 1) == [1, 2]


@rule(
    "a replica accepts no proposal before the nodes that it lists have answered",
    bug(
        "it accepts",
        edits(bootstrap.on_bootstrap_request, "not _can_bootstrap(core, voters)", "False"),
    ),
)
def acceptor_waits_for_its_list() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2")
    listing(transcript, [1, 2, 3], 2)
    with pytest.MonkeyPatch.context() as patch:  # A peer that speaks protocol 9 proposes anyway.
        returns(bootstrap._waiting_peers, ()).plant(patch)
        do(transcript, "bond all", "run 10")
    assert has_proposed(transcript, 1)
    assert not core_of(transcript, 1).is_bootstrap_committed


@rule(
    "a durable replica with a fixed port that lists no node meets a peer, even if only one may vote",
    bug("all that have met vote", returns(Core.least_voters, 2)),
    bug("only the voters must meet", returns(Core.least_candidates, 1)),
)
def fixed_port_waits_for_a_peer() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=1)
    do(transcript, "node 1")
    listing(transcript, [], 1)
    do(transcript, "run 5")
    assert bootstrap.progress(core_of(transcript, 1)) == BootstrapProgress(1, 2, may_join=False)
    do(transcript, "node 2")
    listing(transcript, [], 2)
    do(transcript, "bond all", "run 5")
    assert voters(transcript, 2) == [1]


@rule(
    "neither a list nor a fixed port counts beside a `bootstrap_expect`, nor does a volatile replica's port",
    bug("the port counts", returns(Core.least_candidates, 2)),
    bug("the list counts", replaces(bootstrap._listed, lambda core: core.bootstrap.gate.listed)),
)
def addresses_count_only_by_default() -> None:
    for options, is_set, listed in ("volatile", False, []), ("", True, []), ("", True, [1, 3]):
        transcript = Transcript()
        transcript.scenario = replace(transcript.scenario, restored=is_set)
        do(transcript, f"node 1 {options}", "node 2 observer")
        listing(transcript, listed, 1, 2)
        do(transcript, "bond all", "run 2")
        assert voters(transcript, 1) == [1]


@rule(
    "reluctance multiplies the bootstrap delay",
    bug("the delay is not scaled", edits(Parameters.own_bootstrap_delay, "* self.reluctance", "")),
)
def reluctant_replica_bootstraps_later() -> None:
    transcript = Transcript()
    do(transcript, "node 1 reluctant", "run 1.4")
    assert core_of(transcript, 1).is_uninitialized
    do(transcript, "run 0.2")
    assert core_of(transcript, 1).is_bootstrap_committed


@rule(
    "a replica with normal reluctance leads a new group, even if it has the highest id and starts last",
    bug(
        "ranks depend only on the ids",
        replaces(bootstrap._rank_key, lambda member: (0, member.replica.peer)),
    ),
    bug(
        "a reluctant replica waits only for its rank",
        edits(
            bootstrap._propose_if_due,
            "candidates[0].reluctance < core.parameters.reluctance",
            "False",
        ),
    ),
)
def normal_replica_leads_new_group() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 reluctant expect=3", "bond all", "run 3", "node 3")
    # As with the defaults, the bootstrap delay is longer than an election timeout.
    core_of(transcript, 3).bootstrap.not_before = transcript.now + 1.5
    do(transcript, "bond all", "run 4")
    assert core_of(transcript, 3).is_leader


@rule(
    "a leader uses the `max_voters` in the log, not its own",
    bug(
        "it uses its own",
        replaces(
            reconfigure._has_max_voters,
            lambda core: len(core.configuration.voters) >= core.parameters.max_voters,
        ),
    ),
)
def leader_uses_max_voters_of_log() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=2)
    do(transcript, "node 1 expect=2")
    transcript.scenario = replace(transcript.scenario, max_voters=5)
    do(transcript, "node 2", "bond all", "run 1", "transfer 1 2", "run 1")
    do(transcript, "node 3", "bond all", "run 6")
    leader = core_of(transcript, 2)
    assert leader.is_leader
    assert (len(leader.configuration.voters), len(leader.configuration.learners)) == (2, 1)


@rule(
    "a survivor uses the `on_state_loss` in the log, not its own",
    bug("it uses its own", edits(volatile._declare_loss, "core.settings.", "core.parameters.")),
)
def survivor_uses_on_state_loss_of_log() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 volatile expect=3")
    transcript.scenario = replace(transcript.scenario, reset_on_state_loss=True)
    do(transcript, "node 3 volatile", "bond all", "run 1", "submit 1 a", "run 1")
    do(transcript, "crash 1", "crash 2", "wipe 1", "wipe 2", "start 1", "start 2")
    do(transcript, "bond all", "run 5")
    assert core_of(transcript, 3).state_loss.cluster_lost


@rule(
    "a leader records its settings with the next change if the log has none",
    bug(
        "the settings are not recorded",
        edits(reconfigure.propose, "settings=settings or core.settings", ""),
    ),
)
def leader_records_settings_in_older_log() -> None:
    # The older configuration is put into the core's memory alone, so the log contradicts it.
    transcript = group(1, ignored=frozenset({Property.LATEST_CONFIGURATION}))
    core = core_of(transcript, 1)
    older = type(core.configuration)(core.configuration.members)
    core.summary.configs[-1] = (core.config_index, older)
    core._read_configuration()
    do(transcript, "node 2", "bond all", "run 1")
    assert core_of(transcript, 2).configuration.settings == GroupSettings(5, False)
