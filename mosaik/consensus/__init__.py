"""Raft as a pure function of its inputs, with mosaik's membership (``docs/explanation/consensus.md``).

No clock, no chance of its own, no I/O: time, randomness and messages are arguments.
"""

from mosaik.consensus.effects import (
    LAST_VOTER,
    Accepted,
    BootstrapProgress,
    Done,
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
    Fetched,
    Input,
    InTransit,
    Leave,
    Persisted,
    ReadRequest,
    Received,
    RecoveredState,
    Submit,
    TransferLeadership,
    Unbonded,
)
from mosaik.consensus.messages import Envelope, envelope_codec
from mosaik.consensus.parameters import Parameters
from mosaik.consensus.step import Consensus

__all__ = [
    "LAST_VOTER",
    "Accepted",
    "Bonded",
    "InTransit",
    "Consensus",
    "Done",
    "Effects",
    "Envelope",
    "Event",
    "Fetch",
    "Fetched",
    "BootstrapGate",
    "Input",
    "Leave",
    "EventKind",
    "Outgoing",
    "Parameters",
    "Persisted",
    "ReadRequest",
    "ReadReady",
    "Received",
    "RecoveredState",
    "Refused",
    "Submit",
    "TransferLeadership",
    "Unbonded",
    "View",
    "BootstrapProgress",
    "Persist",
    "envelope_codec",
]
