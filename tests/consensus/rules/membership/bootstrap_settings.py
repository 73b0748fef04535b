"""When replicas with different settings bootstrap, which of them leads, and which settings apply."""

from __future__ import annotations

from dataclasses import replace

from mosaik.consensus import BootstrapGate, BootstrapProgress, Parameters
from mosaik.consensus.faults import volatile
from mosaik.consensus.membership import (
    bootstrap,
    reconfigure,
)
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import GroupSettings
from tests.consensus.rules.helpers import core_of, do, feed, group, voters
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, edits, replaces, returns, skips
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


@rule(
    "an isolated replica does not bootstrap alone, and waits a bootstrap delay after its isolation ends",
    bug("it bootstraps", edits(bootstrap._can_bootstrap, "and not alone", "")),
    bug(
        "it does not wait",
        edits(bootstrap.on_gate, "state.gate.isolated and not gate.isolated", "False"),
    ),
)
def isolated_replica_does_not_bootstrap_alone() -> None:
    transcript = Transcript()
    do(transcript, "node 1")
    feed(transcript, 1, BootstrapGate(isolated=True))
    do(transcript, "run 5")
    feed(transcript, 1, BootstrapGate())
    do(transcript, "run 0.4")
    assert core_of(transcript, 1).is_uninitialized
    do(transcript, "run 0.2")
    assert core_of(transcript, 1).is_bootstrap_committed


def listing(transcript: Transcript, nodes: int, *numbers: int) -> None:
    for number in numbers:
        feed(transcript, number, BootstrapGate(nodes=nodes))


@rule(
    "a durable replica without `bootstrap_expect` waits for a majority of the nodes that it lists",
    bug("it waits for no other node", returns(Core.least_candidates, 1)),
    bug("it waits for half", returns(Core.least_candidates, 2)),
    bug("it waits for all", returns(Core.least_candidates, 4)),
)
def majority_of_listed_nodes_bootstraps() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2")
    listing(transcript, 4, 1, 2)
    do(transcript, "bond all", "run 5")
    assert core_of(transcript, 1).is_uninitialized
    do(transcript, "node 3")
    listing(transcript, 4, 3)
    do(transcript, "bond all", "run 3")
    assert voters(transcript, 1) == [1, 2, 3]


@rule(
    "a replica makes no proposal that is too small for the list of a peer",
    bug("the peer does not state its number", returns(Core.least_voters, 1)),
)
def majority_of_a_peers_list_applies() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2")
    listing(transcript, 5, 2)
    do(transcript, "bond all", "run 10")
    core = core_of(transcript, 1)
    assert (core.is_uninitialized, core.me.incarnation) == (True, 0)
    assert bootstrap.progress(core) == BootstrapProgress(2, 3, may_join=False, is_own=False)


@rule(
    "a majority of the list must meet even if fewer may vote, and it does not raise `max_voters`",
    bug("all that have met vote", returns(Core.least_voters, 2)),
    bug("only the voters must meet", returns(Core.least_candidates, 1)),
)
def majority_beyond_max_voters_meets() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=1)
    do(transcript, "node 1")
    listing(transcript, 3, 1)
    do(transcript, "run 5")
    assert bootstrap.progress(core_of(transcript, 1)) == BootstrapProgress(1, 2, may_join=False)
    do(transcript, "node 2")
    listing(transcript, 3, 2)
    do(transcript, "bond all", "run 5")
    assert voters(transcript, 2) == [1]


@rule(
    "the list does not count for a volatile replica, an observer, or beside a `bootstrap_expect`",
    bug("it counts", returns(Core.least_candidates, 2)),
)
def list_counts_only_for_durable_default() -> None:
    for options, is_set in ("volatile", False), ("", True):
        transcript = Transcript()
        transcript.scenario = replace(transcript.scenario, restored=is_set)
        do(transcript, f"node 1 {options}", "node 2 observer")
        listing(transcript, 3, 1, 2)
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
