"""What a follower tells the workers on its host, so that they can confirm reads for the leader."""

import msgspec

from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Count


class Testimony(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A follower's statement that it is in this term of this cluster; see `mosaik.replica.witness`."""

    group: bytes
    cluster_id: bytes
    replica: Replica
    term: Count
