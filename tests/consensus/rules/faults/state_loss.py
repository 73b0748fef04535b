"""How a survivor of voters in memory suspects, declares and withdraws the loss of its cluster."""

from mosaik.consensus import EventKind, Received
from mosaik.consensus.faults import volatile
from mosaik.consensus.messages import AppendEntries, Envelope, Target
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import consensus_of, core_of, do, group, inject, reports, view_of
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, skips

__all__: list[str] = []


def with_restarted_majority() -> tuple[Transcript, float]:
    """n3 has just learned that n1 and n2 have lost the log. Also return the seconds until it decides."""
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "submit 1 a", "deliver", "crash 1", "crash 2")
    do(transcript, "start 1", "start 2", "bond all", "deliver")
    return transcript, core_of(transcript, 3).parameters.bootstrap_timeout


@rule(
    "a survivor that has declared the loss ends its campaign, so that no late vote can elect it",
    bug(
        "it stays a candidate", edits(volatile._declare_loss, "core.become_follower(None)", "pass")
    ),
)
def declared_loss_ends_campaign() -> None:
    transcript, wait = with_restarted_majority()
    do(transcript, f"run {wait - 0.1}")
    assert view_of(transcript, 3).role == "pre-candidate"
    do(transcript, "run 0.2")
    view = view_of(transcript, 3)
    assert (view.lost, view.role) == (True, "follower")


@rule(
    "a survivor withdraws the loss when it hears from a leader of its cluster",
    bug("it refuses writes for ever", skips(volatile.on_leader_contact)),
)
def leader_disproves_loss() -> None:
    """n4 stands for a leader that was elected by voters of which n3 has never heard."""
    transcript, wait = with_restarted_majority()
    do(transcript, f"run {wait + 0.1}", "node 4 volatile", "bond 3 4")
    core = core_of(transcript, 3)
    assert view_of(transcript, 3).lost
    heartbeat = AppendEntries(2, core.log.last, b"", core.commit_index, round=1)
    envelope = Envelope(core.cluster_id, core_of(transcript, 4).me, Target(b"", 0), heartbeat)
    # The simulator's checks are bypassed, because n4 does not really have that log.
    consensus_of(transcript, 3).step([Received(envelope)], transcript.now, 0)
    view = view_of(transcript, 3)
    assert (view.lost, view.online) == (False, True)


@rule(
    "a survivor waits for the whole time again if the evidence of the loss was interrupted",
    bug("the first wait continues", edits(volatile.on_status, "cancel_check(core)", "pass")),
)
def interrupted_loss_check_starts_again() -> None:
    transcript, wait = with_restarted_majority()
    do(transcript, f"run {0.6 * wait}", "unbond 1 3")
    inject(transcript, 2, 3, core_of(transcript, 2).status())
    do(transcript, "bond 1 3", f"run {0.6 * wait}")
    assert not view_of(transcript, 3).lost
    do(transcript, f"run {0.6 * wait}")
    assert view_of(transcript, 3).lost


@rule(
    "a survivor whose evidence of the loss is gone at the time of the decision goes back to sleep",
    bug(
        "it asks for the next step at once, without end",
        edits(volatile.tick, "cancel_check(core)  #", "pass  #"),
    ),
)
def survivor_without_evidence_does_not_spin() -> None:
    transcript, wait = with_restarted_majority()
    do(transcript, "unbond 1 3", "unbond 2 3", f"run {wait - 0.01}")
    steps = transcript.steps
    do(transcript, "run 0.05")
    assert transcript.steps - steps < 20


@rule(
    "a survivor reports a probable loss, once, if new nodes appear in place of most voters",
    bug(
        "it reports only that there is no leader",
        edits(volatile.update_suspicion, "has_new_cause=True", "has_new_cause=False"),
    ),
    bug("it reports in every step", edits(volatile.update_suspicion, " and not was_suspected", "")),
)
def probable_loss_is_reported() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "submit 1 a", "deliver", "crash 1", "crash 2", "run 6")
    do(transcript, "node 4 5 volatile", "bond all", "run 1")
    details = reports(transcript, 3, EventKind.QUORUM_LOST)
    assert sum("probably restarted" in each for each in details) == 1, details


@rule(
    "a replica suspects no loss while a peer knows a leader, because it is only cut off then",
    bug(
        "it advises to start over",
        edits(volatile._seems_restarted, "each.leader is not None or ", ""),
    ),
)
def peer_with_leader_prevents_suspicion() -> None:
    transcript = group(1, 2, 3, 4, 5, more="volatile")
    do(transcript, "unbond 5 1", "unbond 5 2", "unbond 5 3", "node 6 volatile", "bond 5 6", "run 6")
    assert not view_of(transcript, 5).suspects_loss
    do(transcript, "unbond 5 4")
    assert view_of(transcript, 5).suspects_loss
