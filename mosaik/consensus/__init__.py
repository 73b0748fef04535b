"""Raft with automatic membership, as a deterministic state machine.

This package reads no clock, draws no randomness of its own and performs no I/O. A driver passes
inputs and the time to `Consensus.step`, and carries out the `Effects` that it returns.

* `step`: the entry point, which sequences everything else.
* `steady`: when a step may skip its timers and other housekeeping.
* `raft`: elections, log replication, reads and leadership transfer, as in Ongaro's thesis.
* `membership`: bootstrap, joining, leaving and configuration changes.
* `faults`: recovery from a corrupt log tail, a rolled-back store, and the loss of volatile voters.
* `state`: the data that these modules operate on.
"""

from mosaik.consensus.effects import (
    LAST_VOTER,
    Accepted,
    BootstrapProgress,
    Done,
    DownloadSnapshot,
    Effects,
    Event,
    EventKind,
    Fetch,
    Outgoing,
    Persist,
    ReadReady,
    Refused,
    View,
)
from mosaik.consensus.inputs import (
    Bonded,
    BootstrapGate,
    ChangeSettings,
    Compact,
    Fetched,
    Input,
    InTransit,
    Leave,
    Persisted,
    ReadRequest,
    Received,
    RecoveredState,
    Resumed,
    SnapshotReceived,
    Submit,
    TransferLeadership,
    Unbonded,
    WriteRefused,
)
from mosaik.consensus.messages import Envelope, envelope_codec
from mosaik.consensus.parameters import Parameters
from mosaik.consensus.state.log_summary import advance_metadata, starts_cluster
from mosaik.consensus.step import Consensus

__all__ = [
    "LAST_VOTER",
    "Accepted",
    "Bonded",
    "BootstrapGate",
    "BootstrapProgress",
    "ChangeSettings",
    "Compact",
    "Consensus",
    "Done",
    "DownloadSnapshot",
    "Effects",
    "Envelope",
    "Event",
    "EventKind",
    "Fetch",
    "Fetched",
    "InTransit",
    "Input",
    "Leave",
    "Outgoing",
    "Parameters",
    "Persist",
    "Persisted",
    "ReadReady",
    "ReadRequest",
    "Received",
    "RecoveredState",
    "Refused",
    "Resumed",
    "SnapshotReceived",
    "Submit",
    "TransferLeadership",
    "Unbonded",
    "View",
    "WriteRefused",
    "advance_metadata",
    "starts_cluster",
    "envelope_codec",
]
