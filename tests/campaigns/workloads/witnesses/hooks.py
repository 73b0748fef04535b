"""What the processes of a host get besides the library: a report of witnessed reads, and perhaps a bug."""

import os
from pathlib import Path
from typing import Final
from unittest.mock import patch

from mosaik import Network
from mosaik.machines import Map
from mosaik.replica.requests.owner import Requests
from tests.campaigns.witness_files import share_witness_files
from tests.processes.support.suspension import allow_suspension

#: The environment variable that names the bug.
VARIABLE: Final = "PLANTED_WITNESS_BUG"
#: The lines that a member prints.
WITNESSED: Final = "witnessed reads"
UNWITNESSED: Final = "other reads at a leader"


def plant_bug() -> None:
    """Change the library for the life of this process, if the run has a bug."""
    if name := os.environ[VARIABLE]:
        import pytest  # It would double the time that a process needs to start.

        from tests.campaigns.workloads.witnesses.bugs import BUGS

        BUGS[name](pytest.MonkeyPatch())


def set_up_member() -> None:
    """Prepare the process of a member. Its counters would not outlast a kill, so it prints lines."""
    allow_suspension()
    plant_bug()
    original, start = Requests.known_index, Network.start

    async def start_as_witness(self: Network) -> None:
        share_witness_files(self, Path(str(self.config.network.data_dir)))
        await start(self)

    def known_index(self: Requests, evidence: bytes, queries: int) -> int:
        index, view = original(self, evidence, queries), self._port.view
        if not isinstance(self._applier.machine, Map):  # It is the group of another workload.
            return index
        if index:  # The group has no read leases.
            os.write(2, f"{WITNESSED}\n".encode())
        elif view is not None and view.is_leader:
            os.write(2, f"{UNWITNESSED}\n".encode())
        return index

    patch.object(Requests, "known_index", known_index).start()
    patch.object(Network, "start", start_as_witness).start()
