"""Fencing: stop a member from serving requests if its state differs from that of most voters.

Theory of operation
-------------------
The member's log is as good as any other, so it keeps storing entries and voting. Only its state is in
doubt. The machine is suspended, as during a restore, and never resumed. No snapshot is taken, sent or
deleted, because the majority may be the side that is wrong.

The member may still win an election, since it may be the only survivor with a committed entry. It then
replicates its log and hands over.

The fence is in the hard state, so it stays with the log through restarts, copies and backups. It ends when
the log is erased, or when an operator starts a new cluster from it.

A fenced member still gives its status to an `Operator`, even one whose credential the other members have
revoked.
"""

import asyncio
import logging
from typing import Final

from mosaik.consensus import RecordFence, TransferLeadership
from mosaik.replica.apply.host import MachineHost
from mosaik.replica.port import CorePort
from mosaik.replica.requests.owner import Requests
from mosaik.replica.snapshots.manager import SnapshotManager
from mosaik.replica.snapshots.transfer import SnapshotTransfers
from mosaik.replica.state import FENCED


class Fence:
    """Stops this member from serving requests when `StateDigests` finds that its state differs.

    The replica's other parts learn of that from `CorePort.fenced`.
    """

    def __init__(
        self,
        port: CorePort,
        host: MachineHost,
        requests: Requests,
        snapshots: SnapshotManager,
        transfers: SnapshotTransfers,
    ) -> None:
        self._port: Final = port
        self._host: Final = host
        self._requests: Final = requests
        self._snapshots: Final = snapshots
        self._transfers: Final = transfers
        self._handovers = 0
        self._handover_due = 0.0
        snapshots.digests.on_outvoted = self.engage

    def engage(self, index: int) -> None:
        """Stop serving requests, because this member's state at ``index`` differs from the majority's."""
        port = self._port
        if port.fenced.value:
            return
        port.fenced.set(index)
        self._host.suspend()
        self._requests.on_fenced()
        self._snapshots.on_fenced()
        self._transfers.uploader.cancel()
        port.activity.record("fenced", FENCED, logging.ERROR, index=index)
        port.wake()

    def poll(self) -> None:
        """If this member is fenced (its state has diverged), record that durably and give up leadership."""
        port, view = self._port, self._port.view
        if view is None or not port.fenced.value:
            return
        if view.cluster_id and not view.fenced:
            port.push(RecordFence(view.cluster_id, port.fenced.value))
        if not view.is_leader:
            return
        now = asyncio.get_running_loop().time()
        peers = [it.peer for it in view.configuration.voters if port.bonds.contains_peer(it.peer)]
        if peers and now >= self._handover_due:
            # The voters take turns. The core's choice could be another fenced member every time.
            self._handovers += 1
            self._handover_due = now + port.settings.election_timeout
            target = peers[self._handovers % len(peers)]
            port.push(TransferLeadership(port.expect(lambda reply: None), target))
        if peers:  # An idle group has no other turns.
            port.housekeeping_due = min(port.housekeeping_due, self._handover_due)
            port.turns.request_by(self._handover_due)
