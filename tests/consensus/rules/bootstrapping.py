"""When replicas with different settings bootstrap, which of them leads, and which settings hold."""

from __future__ import annotations

from dataclasses import replace

from mosaik.consensus import BootstrapGate
from mosaik.consensus.faults import volatile as lost
from mosaik.consensus.membership import bootstrap as genesis
from mosaik.consensus.membership import reconfigure as changes
from mosaik.consensus.parameters import Parameters
from mosaik.primitives.membership import GroupSettings
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import ask, core_of, do, group
from tests.consensus.transcript import Transcript

__all__: list[str] = []


@rule(
    "replicas without a log go by the largest `bootstrap_expect` among them, also while its node is down",
    bug("each goes by its own", (genesis._expected, "*core.expectations.values()", "1")),
)
def largest_bootstrap_expect_holds() -> None:
    transcript = Transcript()
    do(transcript, "node 1 expect=1", "node 2 expect=3", "bond all", "run 3", "crash 2", "run 3")
    assert core_of(transcript, 1).pristine
    do(transcript, "start 2", "node 3 expect=1", "bond all", "run 3")
    assert core_of(transcript, 1).established
    assert len(core_of(transcript, 1).configuration.voters) == 3


@rule(
    "the proposer's `max_voters` gives way to a peer's larger `bootstrap_expect`",
    bug("it does not", (genesis._initial_settings, "_expected(core)", "1")),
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
    "a replica behind a closed gate neither proposes nor accepts",
    bug("the gate is ignored", (genesis._may_bootstrap, "and not core.gate.closed", "")),
)
def closed_gate_stops_bootstrap() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 expect=2")
    ask(transcript, 1, BootstrapGate(closed=True))
    do(transcript, "bond all", "run 2")
    assert core_of(transcript, 1).pristine
    ask(transcript, 1, BootstrapGate())
    do(transcript, "run 1")
    assert core_of(transcript, 1).established


@rule(
    "an isolated replica does not bootstrap alone, and waits a bootstrap delay after its isolation ends",
    bug("it bootstraps", (genesis._may_bootstrap, "and not alone", "")),
    bug("it does not wait", (genesis.on_gate, "core.gate.isolated and not gate.isolated", "False")),
)
def isolated_replica_does_not_bootstrap_alone() -> None:
    transcript = Transcript()
    do(transcript, "node 1")
    ask(transcript, 1, BootstrapGate(isolated=True))
    do(transcript, "run 5")
    ask(transcript, 1, BootstrapGate())
    do(transcript, "run 0.4")
    assert core_of(transcript, 1).pristine
    do(transcript, "run 0.2")
    assert core_of(transcript, 1).established


@rule(
    "reluctance multiplies the bootstrap delay",
    bug("it does not", (Parameters.own_bootstrap_delay, "* self.reluctance", "")),
)
def reluctant_replica_bootstraps_later() -> None:
    transcript = Transcript()
    do(transcript, "node 1 reluctant", "run 1.4")
    assert core_of(transcript, 1).pristine
    do(transcript, "run 0.2")
    assert core_of(transcript, 1).established


@rule(
    "a normal replica leads a new group, even if it has the highest id and starts last",
    bug(
        "ranks follow the ids",
        (genesis._consider, "(member.reluctance, member.replica.peer)", "member.replica.peer"),
    ),
    bug(
        "a reluctant replica waits for its rank only",
        (genesis._consider, "candidates[0].reluctance < core.parameters.reluctance", "False"),
    ),
)
def normal_replica_leads_new_group() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 reluctant expect=3", "bond all", "run 3", "node 3")
    # As with the defaults, the bootstrap delay is longer than an election timeout.
    core_of(transcript, 3).quiet_until = transcript.now + 1.5
    do(transcript, "bond all", "run 4")
    assert core_of(transcript, 3).is_leader


@rule(
    "a leader follows the `max_voters` of the log, not its own",
    bug(
        "it follows its own",
        (changes.next_voter, "core.settings.max_voters", "core.parameters.max_voters"),
    ),
)
def leader_follows_max_voters_of_log() -> None:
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
    "a survivor follows the `on_state_loss` of the log, not its own",
    bug("it follows its own", (lost.tick, "core.settings.forget", "core.parameters.forget")),
)
def survivor_follows_on_lost_history_of_log() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 volatile expect=3")
    transcript.scenario = replace(transcript.scenario, reset_on_state_loss=True)
    do(transcript, "node 3 volatile", "bond all", "run 1", "submit 1 a", "run 1")
    do(transcript, "crash 1", "crash 2", "wipe 1", "wipe 2", "start 1", "start 2")
    do(transcript, "bond all", "run 5")
    assert core_of(transcript, 3).lost


@rule(
    "a leader records its settings with the next change if the log holds none",
    bug("it does not", (changes.propose, "settings=core.settings", "")),
)
def leader_records_settings_in_older_log() -> None:
    transcript = group(1)
    core = core_of(transcript, 1)
    older = type(core.configuration)(core.configuration.members)
    core.summary.configs[-1] = (core.config_index, older)
    do(transcript, "node 2", "bond all", "run 1")
    assert core_of(transcript, 2).configuration.settings == GroupSettings(5, False)
