"""The objects that all client connections of one group share."""

from typing import Any

from msgspec import Struct

from mosaik.config import ClientsSection
from mosaik.encoding.codec import Codec
from mosaik.protocol.clients.outcome_codec import OutcomeCodec
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.server.gathering import Gathering
from mosaik.services.server.stalled import StalledQueries
from mosaik.state_machine.protocol.value_limit import ValueLimit


class ServedGroup(Struct, frozen=True):
    """A running group, with the limits, the codecs and the queues that its clients have in common."""

    running: RunningGroup
    limits: ClientsSection
    queries: Codec[Any]
    query_limit: ValueLimit | None
    outcomes: OutcomeCodec
    gathering: Gathering
    stalled: StalledQueries
