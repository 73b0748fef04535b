"""The record of its Raft term that a follower publishes to client processes on the same host.

A client sends the record along with its queries. It can spare the leader the round of heartbeats with which
the leader otherwise confirms that it still leads.
"""

import msgspec

from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Count


class Testimony(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A follower's statement of its current Raft term, by which the leader can confirm that it still leads.

    See `mosaik.protocol.calls.witness`.
    """

    group: bytes
    cluster_id: bytes
    replica: Replica
    term: Count
