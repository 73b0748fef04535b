"""What a client knows about the member that it uses, and about the state that it has seen.

Every frame carries the highest index of any reply. A member that is behind that index catches up before it
runs a query, so a client's reads are monotonic.
"""

from operator import attrgetter
from typing import Final

from mosaik.client.connection import Connection
from mosaik.client.dispatch.calls import STRONG_QUERY
from mosaik.errors import MosaikError
from mosaik.protocol.calls.results import Observable
from mosaik.protocol.calls.witness import WitnessReader
from mosaik.protocol.clients.wire import Request, Requests

_kind: Final = attrgetter("kind")


class CurrentMember:
    """The connection to a member, if there is one, and why calls are not being served.

    Attributes:
        is_draining: The client is about to leave the member, and sends it no further calls.
        cluster: The id of the cluster that served the last call, or empty.
        seen: The highest index of a reply from that cluster.
        seen_directly: The cluster and the highest index of a reply on the direct connection, which a blocking
            caller uses from its own thread. Only that thread sets it.
        witness: Reads the term of a member on this host, if there is one. With that evidence, the leader can
            serve a strong query without contacting its followers.
        reason: Why the last attempt failed.
        unserved_at: The loop time at which a member last did not serve a call.
        conflict: A sentence for error messages on why the client does not use another cluster that it has
            found. It is cleared when the member's status changes.
        dial_error: Why no member could be connected, since the last connection.
    """

    def __init__(self, witness: WitnessReader | None) -> None:
        self.connection: Connection | None = None
        self.is_draining = False
        self.cluster: Final = Observable(b"")
        self.seen = 0
        self.seen_directly: tuple[bytes, int] = (b"", 0)
        self.witness: Final = witness
        self.reason, self.unserved_at = "", 0.0
        self.conflict = ""
        self.dial_error: MosaikError | None = None

    def make_frame(self, items: list[Request], connection: Connection) -> Requests:
        """Return the message that carries these requests to the member. Any thread may call this.

        All the calls must have started already, because a strong query's message may carry evidence of the
        current term, which has to be read after the query began.
        """
        frame = Requests(self.cluster.value, self.seen, items)
        cluster, seen = self.seen_directly
        if seen > frame.seen and cluster == frame.cluster:
            frame.seen = seen
        if self.witness is not None and STRONG_QUERY in map(_kind, items):
            frame.witness = self.witness.read(connection.status.cluster)
        return frame

    def describe_delay(self, commands: int) -> str:
        """Return why calls time out, while so many ``commands`` are in flight."""
        connection = self.connection
        if connection is None:
            return str(self.dial_error or self.reason or "no member has answered")
        if connection.status.problem:
            lag = ", and that its state is behind its log" if connection.status.is_behind else ""
            problem = connection.status.problem + lag + self.conflict
            return f"the member at {connection.address} reports that {problem}"
        if connection.status.is_behind and not self.reason:
            return (
                f"the state of the member at {connection.address} is behind its log; see its status"
            )
        unanswered = f" {commands} commands" if commands > 1 else ""
        return self.reason or f"the member at {connection.address} has not answered{unanswered}"
