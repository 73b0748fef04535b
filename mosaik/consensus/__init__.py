"""Raft as a pure function of its inputs, with mosaik's membership (``docs/consensus.md``).

No clock, no chance of its own, no I/O: time, randomness and messages are arguments.
"""

from mosaik.consensus.effects import (
    LAST_VOTER,
    Accepted,
    Done,
    Effects,
    Event,
    Fetch,
    Notice,
    Outgoing,
    ReadReady,
    Refused,
    View,
    Waiting,
    Write,
)
from mosaik.consensus.inputs import (
    Bonded,
    Busy,
    Fetched,
    Gate,
    Input,
    Leave,
    Persisted,
    Read,
    Received,
    Recovered,
    Submit,
    Transfer,
    Unbonded,
)
from mosaik.consensus.messages import Envelope, envelope_codec
from mosaik.consensus.parameters import Parameters
from mosaik.consensus.step import Consensus

__all__ = [
    "LAST_VOTER",
    "Accepted",
    "Bonded",
    "Busy",
    "Consensus",
    "Done",
    "Effects",
    "Envelope",
    "Event",
    "Fetch",
    "Fetched",
    "Gate",
    "Input",
    "Leave",
    "Notice",
    "Outgoing",
    "Parameters",
    "Persisted",
    "Read",
    "ReadReady",
    "Received",
    "Recovered",
    "Refused",
    "Submit",
    "Transfer",
    "Unbonded",
    "View",
    "Waiting",
    "Write",
    "envelope_codec",
]
