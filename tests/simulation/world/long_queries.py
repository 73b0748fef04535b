"""Makes some queries of a `Machine` long. Each runs in one piece, a while after its fork was taken."""

import asyncio
import random

from mosaik._util import gil
from mosaik.machines.machine.evaluation.queries import MachineQueries
from mosaik.replica.requests import long_queries
from mosaik.state_machine.protocol.long_queries import QueryIsLong

_LONG_RATE = 0.3
#: In virtual seconds. The last outlasts an election.
_DURATIONS = (0.001, 0.01, 0.01, 0.05, 0.05, 0.2, 1.2)


def long_query_patches(context):
    """Return the attributes to replace for the run."""
    rng, answer = random.Random(context.entropy.random()), MachineQueries.answer

    def answer_or_move(queries, query, is_remote, may_move):
        if may_move and rng.random() < _LONG_RATE:
            raise QueryIsLong
        return answer(queries, query, is_remote, may_move)

    def start_in_thread(_executor, function):
        loop = asyncio.get_running_loop()
        ended = loop.create_future()
        loop.call_later(rng.choice(_DURATIONS), lambda: ended.set_result(function()))
        context.ledger.counts["long queries"] += 1
        return ended

    return [
        (MachineQueries, "answer", answer_or_move),
        (long_queries, "start_in_thread", start_in_thread),
        (gil, "_SLICE_PAUSE", 0),
    ]
