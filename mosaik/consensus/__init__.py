"""Raft with automatic membership, as a deterministic state machine.

This package reads no clock, draws no randomness of its own and performs no I/O. Its caller, the *driver*,
passes inputs and the time to `Consensus.step`, and carries out the `Effects` that it returns.

* `step`: the entry point, which sequences everything else.
* `steady`: when a step may skip its timers and other housekeeping.
* `raft`: elections, log replication, reads and leadership transfer, as in Ongaro's thesis.
* `membership`: bootstrap, joining, leaving and configuration changes.
* `faults`: recovery from a corrupt log tail, a rolled-back store, and the loss of volatile voters.
* `state`: the data that these modules operate on.

These terms are used throughout the package:

* `mosaik.primitives.membership` defines a peer, and a volatile or durable replica.
* A *bond* is the connection to a peer.
* A replica that erases its log on purpose continues as a new *incarnation*, with a new id.
* A *cluster* is the set of replicas that share one log. A group normally has exactly one. To *bootstrap* is
  to create a cluster, and a replica that belongs to none is *uninitialized*.
* The configuration is the log entry that lists the members: the voters, and the learners, which receive the
  log but have no vote.
* `HardState` is what a replica stores beside its entries, such as its term and its vote.
"""

from mosaik.consensus.effects import LAST_VOTER as LAST_VOTER
from mosaik.consensus.effects import Accepted as Accepted
from mosaik.consensus.effects import BootstrapProgress as BootstrapProgress
from mosaik.consensus.effects import Done as Done
from mosaik.consensus.effects import DownloadSnapshot as DownloadSnapshot
from mosaik.consensus.effects import Effects as Effects
from mosaik.consensus.effects import Event as Event
from mosaik.consensus.effects import EventKind as EventKind
from mosaik.consensus.effects import Fetch as Fetch
from mosaik.consensus.effects import Outgoing as Outgoing
from mosaik.consensus.effects import Persist as Persist
from mosaik.consensus.effects import ReadReady as ReadReady
from mosaik.consensus.effects import Refused as Refused
from mosaik.consensus.effects import View as View
from mosaik.consensus.inputs import Bonded as Bonded
from mosaik.consensus.inputs import BootstrapGate as BootstrapGate
from mosaik.consensus.inputs import ChangeSettings as ChangeSettings
from mosaik.consensus.inputs import Compact as Compact
from mosaik.consensus.inputs import Fetched as Fetched
from mosaik.consensus.inputs import Input as Input
from mosaik.consensus.inputs import InTransit as InTransit
from mosaik.consensus.inputs import Leave as Leave
from mosaik.consensus.inputs import PeerLag as PeerLag
from mosaik.consensus.inputs import Persisted as Persisted
from mosaik.consensus.inputs import Position as Position
from mosaik.consensus.inputs import ReadRequest as ReadRequest
from mosaik.consensus.inputs import Received as Received
from mosaik.consensus.inputs import RecordFence as RecordFence
from mosaik.consensus.inputs import RecoveredState as RecoveredState
from mosaik.consensus.inputs import Resumed as Resumed
from mosaik.consensus.inputs import SnapshotReceived as SnapshotReceived
from mosaik.consensus.inputs import Submit as Submit
from mosaik.consensus.inputs import TransferLeadership as TransferLeadership
from mosaik.consensus.inputs import Unbonded as Unbonded
from mosaik.consensus.inputs import WriteRefused as WriteRefused
from mosaik.consensus.messages import Envelope as Envelope
from mosaik.consensus.messages import envelope_codec as envelope_codec
from mosaik.consensus.parameters import Parameters as Parameters
from mosaik.consensus.state.log_summary import advance_metadata as advance_metadata
from mosaik.consensus.state.log_summary import starts_cluster as starts_cluster
from mosaik.consensus.state.quorum import START_OVER as START_OVER
from mosaik.consensus.state.quorum import describe_wait as describe_wait
from mosaik.consensus.state.quorum import last_resort as last_resort
from mosaik.consensus.step import Consensus as Consensus
