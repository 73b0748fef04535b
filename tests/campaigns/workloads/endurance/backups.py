"""The ledger's continuous backup, and the state that it holds."""

import asyncio
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from mosaik.admin.fetch import Selection, fetch_backups
from mosaik.admin.state import State
from mosaik.admin.state.reader import CheckedStateReader
from mosaik.errors import NotRetained
from mosaik.testing import Cluster
from tests.campaigns.workloads.endurance.clients import TIMEOUT
from tests.campaigns.workloads.endurance.machines import Journal
from tests.campaigns.workloads.endurance.rows import Scan, summarize

__all__ = ["bucket_of", "configure", "journal_of", "read_state", "scan_of"]


def bucket_of(cluster: Cluster) -> Path:
    return cluster.directory / "bucket"


def configure(cluster: Cluster) -> None:
    """Let the members ship to one directory, in which objects merge and expire between two purges."""
    bucket = bucket_of(cluster)
    bucket.mkdir()
    for node in cluster:
        node.settings["backup"] = {"url": bucket.as_uri(), "interval": 1.0, "retention": 40.0}


async def read_state(cluster: Cluster, index: int) -> State:
    """Wait until the backup reaches an index, and return its state there."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            return await asyncio.to_thread(_fetch_state, bucket_of(cluster).as_uri(), index)
        except NotRetained:
            if time.monotonic() > deadline:
                raise
        await asyncio.sleep(0.5)


def _fetch_state(url: str, index: int) -> State:
    with TemporaryDirectory() as directory:
        (fetched,) = fetch_backups(url, Path(directory), Selection(index))
        return CheckedStateReader(fetched.contents).state(index)


def scan_of(state: State) -> Scan:
    """Summarize the accounts, whichever name their renamed field has."""
    return summarize(
        (key, row.fields["note"], row.fields.get("visits", row.fields.get("reviews")))
        for key, row in state.rows("accounts")
    )


def journal_of(state: State) -> Journal:
    return Journal(
        recorded=dict(state.rows("recorded"))[None],
        expired=dict(state.rows("expired"))[None],
        numbers=[number for number, _ in state.rows("entries")],
        indexed=sorted(number for _, number in state.rows("by_id")),
    )
