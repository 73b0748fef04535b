"""The workload of `Scenario.key_limit`: a few idempotency keys that are used again and again.

The period is so short that each key expires many times, and the limit so low that scopes fill up. An
operator changes the period and begins purges. The faults add restarts, replays and lagging followers.
All random choices come from `RunContext.key_rng`.
"""

from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final

from mosaik.errors import (
    CommandFailed,
    IdempotencyConflict,
    MosaikError,
    Rejected,
    RejectionUnavailable,
    ResultUnavailable,
    TooManyKeys,
)
from mosaik.groups import Group
from mosaik.machines import Map
from mosaik.primitives.idempotency_key import hash_key
from mosaik.primitives.session_header import KEY_SIZE
from mosaik.replica.sessions.purge_state import Begin
from tests.simulation.checks.keys import GONE_APPLIED, GONE_REJECTED, KeyedReply
from tests.simulation.checks.reference_keys import Verdict
from tests.simulation.checks.reference_map import REJECTED_KEY, ReferenceMap
from tests.simulation.checks.reference_office import Action, Call, describe_error
from tests.simulation.scenario import KEY_PERIODS
from tests.simulation.world.box_office import office_of
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["KeyWorkload"]

_Member = Group[Any, Any, Any]
_Key = tuple[str, str]

#: The first scope has the most keys, so it fills up while the others have room.
_KEYS: Final = [("big", name) for name in "abcde"] + [("small", "a"), ("small", "b"), ("one", "a")]
#: The fraction of calls that give their key another command.
_CHANGE_RATE: Final = 0.15
_ACTIONS: Final = (Action.SELL, Action.REFUND, Action.REJECT, Action.REJECT, Action.RAISE)
#: The other workloads number their requests and values from 1.
_FIRST_NUMBER: Final = 1_000_000
# All times are in virtual seconds.
_CALL_SECONDS: Final = 0.2
_PURGE_SECONDS: Final = 8.0
_RECONFIGURE_SECONDS: Final = 10.0
_TIMEOUTS: Final = (0.5, 2.0, 6.0)


class KeyWorkload:
    """The callers that reuse keys, and their operator. While it is `active`, they start new calls."""

    def __init__(self, world: World) -> None:
        self.active = False
        self._world: Final = world
        self._rng: Final = world.key_rng
        self._numbers: Final = count(_FIRST_NUMBER)
        #: The latest command of each key. A `Map` takes only its number and whether it is rejected.
        self._calls: Final[dict[_Key, Call]] = {}

    def start(self) -> None:
        self.active = True
        self._act()

    def _act(self) -> None:
        if not self.active:
            return
        rng, roll = self._rng, self._rng.random()
        if serving := [it for it in self._world.nodes if it.is_serving and not it.closing]:
            node = rng.choice(serving)
            assert node.group is not None
            if roll < _CALL_SECONDS / _PURGE_SECONDS:
                node.spawn(partial(self._purge, node.group))
            elif roll > 1 - _CALL_SECONDS / _RECONFIGURE_SECONDS:
                node.spawn(partial(self._reconfigure, node.group))
            else:
                node.spawn(partial(self._execute, node, node.group))
        self._world.scheduler.after(rng.expovariate(1 / _CALL_SECONDS), self._act)

    async def _purge(self, group: _Member) -> None:
        with suppress(MosaikError):
            group._require_writable()
            await group._requests.log_purge_step(Begin())

    async def _reconfigure(self, group: _Member) -> None:
        with suppress(MosaikError):
            await group.reconfigure(idempotency_period=self._rng.choice(KEY_PERIODS))

    def _draw_command(self, node: SimNode, key: _Key) -> Any:
        if key not in self._calls or self._rng.random() < _CHANGE_RATE:
            self._calls[key] = Call(next(self._numbers), 0, self._rng.choice(_ACTIONS))
        call = self._calls[key]
        if self._world.scenario.machine:
            return office_of(node.running_release).command_for(call)
        return Map.Insert(REJECTED_KEY if call.action is Action.REJECT else "keyed", call.request)

    async def _execute(self, node: SimNode, group: _Member) -> None:
        world, key = self._world, self._rng.choice(_KEYS)
        command, timeout = self._draw_command(node, key), self._rng.choice(_TIMEOUTS)
        before = {id_: len(each.committed) for id_, each in world.ledger.clusters.items()}
        outcome: object
        try:
            applied = await group.execute(command, timeout=timeout, idempotency_key=key)
        except TooManyKeys:
            outcome = Verdict.FULL
        except IdempotencyConflict:
            outcome = Verdict.CONFLICT
        except ResultUnavailable:
            outcome = GONE_APPLIED
        except RejectionUnavailable:
            outcome = GONE_REJECTED
        except (Rejected, CommandFailed) as error:
            outcome = describe_error(error)
        except MosaikError:
            return
        else:
            outcome = int(applied), applied.result
        last = len(world.ledger.cluster(node.cluster_id).committed)
        indices = range(before.get(node.cluster_id, 0) + 1, last + 1)
        reply = KeyedReply(node.name, hash_key(key)[:KEY_SIZE], indices, outcome)
        world.keys.replies[node.cluster_id].append(reply)

    def check(self) -> None:
        """Compare all that replicas and callers have seen with a model of the final logs."""
        world = self._world
        for cluster in world.ledger.clusters.values() if world.scenario.key_limit else ():
            if not world.scenario.machine:
                reference = ReferenceMap(cluster.committed)
                world.keys.check(cluster.id, reference.sessions, reference.results)
                continue
            office = world.office(cluster.id)
            office.catch_up()
            results = {at: it for each in office.outcomes.values() for at, it in each.items()}
            world.keys.check(cluster.id, office.sessions, results)
