"""Witness reads: linearizable queries for which the leader need not contact its followers.

A *worker* is a client process on the same host as a member. It reads that member's term from a file, and
sends it with its queries as a `Testimony`. That can replace the round of heartbeats with which the leader
confirms that it still leads.

Theory of operation
-------------------
The leader starts a round only to learn that a majority was still in its term after the read began. Among
three voters, one follower completes that majority. Under ``mosaik node -- COMMAND`` a worker shares its host
with a member, and so can look at that member's term itself. No clock is involved. Five rules make it safe:

1. **A locked file is true.** A follower publishes its `Testimony` in a file, and holds a lock on it. The
   driver withdraws the file after the step that makes it untrue and before any effect of that step, so before
   the member sends, votes or commits in a new term. It also does so before the store is closed, reopened or
   deleted. Withdrawing cannot fail. Publishing may, and then there is no evidence.
2. **The worker looks after its calls began.** For each frame of queries, a resent one too, it reads the file
   and then tests the lock of that same file. The lock proves that the writing process still has the replica
   open. An incarnation would not, since it survives a restart and a move to another host. Each testimony has
   a new file, so a member's lock never vouches for what its predecessor wrote, and no read is torn.
3. **The leader judges it as a follower's own request**; see `mosaik.consensus.raft.read_index`. That covers
   another term or cluster, a transfer of leadership and a change of the voters. The query runs once the
   leader has applied what was committed at its arrival.
4. **Everything else gets a round:** five voters, a worker beside the leader or a learner, a client on another
   host, a system other than Linux, or evidence that is missing or invalid.
5. **Nothing depends on evidence but the answer to its own frame.** It is no input of the core, causes no read
   lease to be granted, and does not wake a quiescent group. A client that lies can get a stale answer only
   for itself.

A frozen member still testifies, and rightly: it cannot vote, and its store's lock keeps other processes out.
That does not hold for a store on a server, which another host can take over unnoticed. A member with such a
store gives no evidence, and as the leader accepts none. A fenced member does testify, because it still votes.
"""

from collections.abc import Callable
from typing import Final, Protocol

import msgspec

from mosaik._util.interruptions import reraise_interruption
from mosaik._util.logging import get_logger
from mosaik.primitives.testimony import Testimony

_logger: Final = get_logger("mosaik.groups")

#: Raises `msgspec.DecodeError` for anything but the contents of a witness file.
decode_testimony: Final = msgspec.msgpack.Decoder(Testimony).decode
#: After this many frames in a row without a file, as beside the leader, only one in as many looks for it.
_LOOK_INTERVAL: Final = 64


class WitnessFile(Protocol):
    """A file in which a member publishes its term, as a client reads it. Methods may raise `OSError`."""

    def read(self) -> bytes: ...

    def is_locked(self) -> bool:
        """Return True if the writer is alive, and has not withdrawn the file."""
        ...


class WitnessFiles(Protocol):
    """The directory in which a member publishes files for the client processes on its host.

    See `mosaik._system.locked_files`.
    """

    def publish(self, name: str, content: bytes) -> Callable[[], None]:
        """Create a locked file with this name and content, or raise `OSError`.

        Return a function that withdraws the file, after which readers no longer trust it.
        """
        ...

    def open(self, name: str) -> WitnessFile:
        """Open the file that has this name now, or raise `OSError`."""
        ...


class WitnessPublisher:
    """Publishes this follower's current term (a `Testimony`) in a file, for the clients on its host.

    A client sends the testimony with its queries, as evidence that the leader still leads. The file is named
    after the cluster, whose id every client knows.
    """

    def __init__(self, files: WitnessFiles) -> None:
        self._files: Final = files
        self._published: Testimony | None = None
        self._withdraw: Callable[[], None] | None = None
        self._has_warned = False

    def follow(self, testimony: Testimony | None) -> None:
        """Make the published file hold ``testimony``, or withdraw the file if that is None.

        An outdated file is always withdrawn. If the new one cannot be written, a warning is logged.
        """
        if testimony == self._published:
            return
        withdraw, self._withdraw, self._published = self._withdraw, None, None
        if withdraw is not None:
            withdraw()
        if testimony is None:
            return
        content = msgspec.msgpack.encode(testimony)
        try:
            self._withdraw = self._files.publish(testimony.cluster_id.hex(), content)
        except OSError as error:
            if not self._has_warned:
                _logger.warning("strong queries of this host's workers take longer: %s", error)
            self._has_warned = True
        else:
            self._published, self._has_warned = testimony, False


class WitnessReader:
    """Reads, for a client, the file in which the member on its host publishes its term. Thread-safe."""

    def __init__(self, files: WitnessFiles) -> None:
        self._files: Final = files
        self._file: WitnessFile | None = None
        self._misses = 0

    def read(self, cluster_id: bytes) -> bytes:
        """Return the encoded `Testimony` (the current term) of this host's member, or ``b""`` if it has none.

        It shows that the leader still leads only for queries that began before this call. Never keep it for
        later queries.
        """
        try:
            file = self._file
            if file is None:
                self._misses += 1
                if self._misses > _LOOK_INTERVAL and self._misses % _LOOK_INTERVAL:
                    return b""
                file = self._file = self._files.open(cluster_id.hex())
                self._misses = 0
            evidence = file.read()
            if file.is_locked():
                return evidence
        except OSError as error:
            reraise_interruption(error)
        self._file = None  # A later frame looks for a newer file.
        return b""
