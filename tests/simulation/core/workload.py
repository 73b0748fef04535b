"""Client requests, and the checks of their results.

Each process numbers its requests from 1, as the real driver does. A result that is meant for an
earlier process must therefore not be mistaken for one of the current process.
"""

from dataclasses import dataclass

from mosaik.consensus import (
    Accepted,
    Done,
    Input,
    Leave,
    ReadReady,
    ReadRequest,
    Refused,
    Submit,
    TransferLeadership,
)
from mosaik.primitives.entry import EntryKind
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.violation import Property
from tests.simulation.core.node import SimNode

__all__ = ["Workload"]


@dataclass
class _Request:
    """A request that has no result yet, or whose accepted commands are not decided yet."""

    node: SimNode
    generation: int
    cluster_id: bytes
    item: Input
    min_index: int = 0
    accepted: Accepted | None = None


class Workload:
    """All pending requests and all acknowledged commands.

    Attributes:
        acknowledged: The `(cluster_id, index, payload)` of each command that was reported as
            committed.
    """

    def __init__(self, ledger: Ledger) -> None:
        self.ledger = ledger
        self.acknowledged: list[tuple[bytes, int, bytes]] = []
        self._commands = 1
        #: The last token of each `(node, generation)`. Requests are keyed by these two and the
        #: token.
        self._tokens: dict[tuple[str, int], int] = {}
        self._requests: dict[tuple[str, int, int], _Request] = {}
        #: The nodes whose own leave was confirmed. The simulation empties this list.
        self.gone: list[SimNode] = []

    def _token(self, node: SimNode) -> int:
        process = (node.name, node.generation)
        token = self._tokens[process] = self._tokens.get(process, 0) + 1
        return token

    def _register(self, node: SimNode, token: int, item: Input) -> _Request:
        request = _Request(node, node.generation, node.cluster_id, item)
        self._requests[node.name, node.generation, token] = request
        return request

    def submit(self, node: SimNode, count: int, *named: bytes) -> Submit:
        """Return an input that proposes the `named` payloads, or else `count` unique ones."""
        token = self._token(node)
        self._commands += 1
        payloads = named or tuple(b"%d.%d" % (self._commands, number) for number in range(count))
        item = Submit(token, payloads)
        self._register(node, token, item)
        return item

    def read(self, node: SimNode) -> ReadRequest:
        """Return an input for a read, which must reflect everything that is committed now."""
        token = self._token(node)
        item = ReadRequest(token)
        request = self._register(node, token, item)
        request.min_index = (
            len(self.ledger.cluster(node.cluster_id).committed) if node.cluster_id else 0
        )
        return item

    def transfer(self, node: SimNode, peer: bytes | None = None) -> TransferLeadership:
        """Return an input that requests a leadership transfer."""
        token = self._token(node)
        item = TransferLeadership(token, peer)
        self._register(node, token, item)
        return item

    def leave(self, node: SimNode, replica_of: bytes | None = None) -> Leave:
        """Return an input that removes the given peer, or by default the node itself."""
        token = self._token(node)
        item = Leave(token, peer=replica_of)
        self._register(node, token, item)
        return item

    def on_result(self, node: SimNode, answer: Accepted | Refused | ReadReady | Done) -> None:
        """Check and record a result that a node returned."""
        key = (node.name, node.generation, answer.token)
        request = self._requests.get(key)
        self.ledger.require(
            request is not None and request.accepted is None,
            Property.ANSWERED,
            f"{node.name} answered request {answer.token}, which is unknown or was "
            "already answered",
        )
        assert request is not None
        if isinstance(answer, Accepted):
            request.accepted, request.cluster_id = answer, node.cluster_id
            return
        del self._requests[key]
        if isinstance(answer, ReadReady):
            self._read_ready(node, request, answer)
        elif isinstance(answer, Done) and request.item == Leave(answer.token):
            self.gone.append(node)

    def _read_ready(self, node: SimNode, read: _Request, ready: ReadReady) -> None:
        self.ledger.counts["reads"] += 1
        self.ledger.require(
            ready.index >= read.min_index
            and (not read.cluster_id or read.cluster_id == node.cluster_id),
            Property.READ_LINEARIZABLE,
            f"{node.name} got read index {ready.index}, but {read.min_index} was committed "
            "when the read started",
        )

    def unanswered(self) -> list[tuple[SimNode, Input]]:
        """Return the requests to running cores that have had no result."""
        return [
            (request.node, request.item)
            for request in self._requests.values()
            if request.node.up and request.generation == request.node.generation
            if request.accepted is None
        ]

    def on_commit(self, node: SimNode) -> None:
        """Complete the accepted commands that the node's commit index has passed."""
        for key, request in list(self._requests.items()):
            accepted = request.accepted
            if request.node is not node or accepted is None:
                continue
            if request.generation != node.generation or request.cluster_id != node.cluster_id:
                del self._requests[key]
                continue
            if node.commit >= accepted.first + accepted.count - 1:
                del self._requests[key]
                assert isinstance(request.item, Submit)
                self._acknowledge(node, request.cluster_id, request.item, accepted)

    def _acknowledge(
        self, node: SimNode, cluster_id: bytes, submit: Submit, accepted: Accepted
    ) -> None:
        committed = self.ledger.cluster(cluster_id).committed
        for offset, payload in enumerate(submit.payloads):
            entry = committed[accepted.first + offset - 1]
            if entry.term != accepted.term:
                # Another leader's entry replaced the command, so it was not applied.
                continue
            self.ledger.require(
                entry.kind is EntryKind.COMMAND and entry.payload == payload,
                Property.ACKNOWLEDGED,
                f"{node.name} acknowledged {payload!r}, but {entry} is committed",
            )
            self.acknowledged.append((cluster_id, entry.index, payload))
            self.ledger.counts["acknowledged"] += 1
