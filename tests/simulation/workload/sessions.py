"""Clients that repeat their commands under idempotency keys, also across restarts of their node.

Each node has one such client. Before it sends a command, it saves the command in a journal that no fault
affects. It keeps several commands in flight. After a timeout or a crash, it repeats each unanswered
command under the same key. Each command must be applied once, and a repeat must get its result.

A short period, a jump of the log time or a new cluster may end a key. Each repeat therefore has a
spare operation in the history, which is discarded unless that has happened.
"""

import asyncio
from collections import defaultdict
from functools import partial
from typing import Any, Final, NamedTuple

from mosaik.errors import MosaikError, VersionNotInForce
from mosaik.groups import Group
from mosaik.primitives.position import Applied
from mosaik.replica.sessions.idempotency import SESSION_MS
from tests.simulation.scenario import KEY_PERIODS
from tests.simulation.workload.clients import ClientRequest, Clients
from tests.simulation.workload.pending_calls import PendingCalls
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["SessionClients"]

#: The mean time between two bursts of commands, in virtual seconds.
_THINK_SECONDS: Final = 6.0
#: The maximum number of new commands in a burst.
_MAX_BURST: Final = 4
#: Virtual seconds after which a call times out.
_TIMEOUT: Final = 2.0


class _Saved(NamedTuple):
    """A command in the journal, with the cluster and log time of its first call."""

    request: ClientRequest
    cluster_id: bytes
    time_ms: int
    spares: list[ClientRequest]


class SessionClients:
    """The journaling clients of all nodes."""

    def __init__(self, world: World, clients: Clients, pending: PendingCalls) -> None:
        self._world: Final = world
        self._clients: Final = clients
        self._pending: Final = pending
        #: By node and key: the commands without a result.
        self._journals: dict[str, dict[str, _Saved]] = defaultdict(dict)

    async def run(self, node: SimNode, group: Group[Any, Any, Any]) -> None:
        """Run the client of `node` in its current process."""
        clients, journal, rng = self._clients, self._journals[node.name], self._world.rng
        while not clients.started:
            await asyncio.sleep(1.0)  # virtual time
        while clients.active and node.is_serving:
            for key, saved in list(journal.items()):
                # The node's code may have been rolled back.
                if node.knows(saved.request.input) and not self._may_have_ended(node, saved):
                    saved.spares.append(clients.begin_command(node, saved.request.input))
                else:
                    self._abandon(journal.pop(key))
            repeats = set(journal)
            self._world.ledger.counts["session retries"] += len(repeats)
            for _ in range(rng.randint(1, _MAX_BURST)):
                request = clients.begin_command(node)
                journal[f"request {request.order}"] = _Saved(
                    request, node.cluster_id, self._log_time(node), []
                )
            with self._pending.track(node, "executing commands with keys"):
                calls = [self._start(node, group, key, key in repeats) for key in list(journal)]
                await asyncio.gather(*filter(None, calls), return_exceptions=True)
            await asyncio.sleep(rng.expovariate(1 / _THINK_SECONDS))  # virtual time

    def _log_time(self, node: SimNode) -> int:
        committed = self._world.ledger.cluster(node.cluster_id).committed
        return committed[-1].time_ms if committed else 0

    def _may_have_ended(self, node: SimNode, saved: _Saved) -> bool:
        period_ms = 1000 * min(KEY_PERIODS) if self._world.scenario.key_limit else SESSION_MS
        is_late = self._log_time(node) - saved.time_ms > period_ms
        return is_late or node.cluster_id != saved.cluster_id

    def _abandon(self, saved: _Saved) -> None:
        self._clients.abandon([saved.request], rejected=False)
        self._clients.abandon(saved.spares, rejected=False)

    def _start(
        self, node: SimNode, group: Group[Any, Any, Any], key: str, is_repeat: bool
    ) -> asyncio.Future[Any] | None:
        command = self._journals[node.name][key].request.input
        try:
            call = group.execute(command, timeout=_TIMEOUT, idempotency_key=key)
        except MosaikError:
            return None
        call.add_done_callback(partial(self._on_done, node, key, is_repeat))
        return call

    def _on_done(
        self, node: SimNode, key: str, is_repeat: bool, call: asyncio.Future[Applied[Any]]
    ) -> None:
        journal, error = self._journals[node.name], call.exception()
        if error is None and not (is_repeat and self._may_have_ended(node, journal[key])):
            saved = journal.pop(key)
            self._clients.abandon(saved.spares, rejected=True)
            self._clients.complete_command(
                saved.request, node, call.result(), in_session=True, is_repeat=is_repeat
            )
        elif error is None or isinstance(error, VersionNotInForce):
            self._abandon(journal.pop(key))
        elif isinstance(error, MosaikError):
            self._clients.require_result_kept(node, error)
        else:
            self._world.report_error(error, f"the journaling client of {node.name}")
