"""The nodes of the tests of purges, in this process."""

from pathlib import Path
from typing import Any

import pytest

from mosaik import Network, Operator, SnapshotPolicy
from mosaik.config import MIN_ROW_MEMORY
from tests.services.purge.people import MARK, People
from tests.support.fakes import KEY, fast
from tests.support.probes import replica_of, requests_of

_MODULES = {"memory": "mosaik", "sqlite": "sqlite3", "rocksdb": "rocksdict"}


class Nodes:
    """Nodes that are named after their backends. The one on SQLite keeps its rows in a file."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.networks: dict[str, Network] = {}
        self.groups: dict[str, Any] = {}
        self.voters = 1
        self.settings: dict[str, Any] = {}
        self.snapshots_url: str | None = None
        self.backup_url: str | None = None

    async def start(self, *backends: str, machine: Any = People, **options: Any) -> Any:
        self.voters = max(self.voters, len(backends))
        config = fast(
            bootstrap_expect=self.voters,
            election_timeout=1,
            forward_timeout=20,
            query_timeout=20,
            **self.settings,
        )
        for name in backends:
            pytest.importorskip(_MODULES.get(name, name))
            peers = [each.addresses[0] for each in self.networks.values()]
            network = self.networks[name] = Network(
                "purge",
                data_dir=self.directory / name,
                listen="127.0.0.1:0",
                bootstrap=peers,
                **options,
            )
            await network.start()
            self.groups[name] = (
                network.groups()
                .with_key(KEY)
                .with_row_storage("file" if name == "sqlite" else "memory", memory=MIN_ROW_MEMORY)
                .with_snapshots(SnapshotPolicy(keep=2, url=self.snapshots_url))
                .with_backup(self.backup_url)
                .with_consensus_config(config)
                .with_state_machine(machine())
                .with_log_storage(name)
                .join()
            )
        for group in self.groups.values():
            await group.when().online()
        return self.groups[backends[0]]

    def operator(self) -> Operator:
        addresses = [each.addresses[0] for each in self.networks.values()]
        return Operator("purge", bootstrap=addresses, key=KEY, timeout=60)

    async def stop(self, name: str) -> None:
        await self.networks.pop(name).close()
        del self.groups[name]

    async def store_and_delete(self) -> None:
        first = next(iter(self.groups.values()))
        await first.execute(People.put(MARK), idempotency_key="first")
        for group in self.groups.values():
            await group.query(People.totals())
            await group.snapshot()
            if (files := replica_of(group).page_files) is not None and files.has_rows:
                await files._job
        # Without a session, so that the first command's result stays cached.
        await requests_of(first).execute(People.erase(MARK))

    def snapshots(self, name: str) -> list[Path]:
        return sorted((self.directory / name / "snapshots").glob("*.snap"))
