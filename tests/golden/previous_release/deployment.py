"""Three members and two clients, each a process of a chosen release, and the steps of an upgrade.

A release is a directory that holds the package. A process imports mosaik from the directory in which it was
started, and finds that release's entry points there if it is not the working tree.
"""

import asyncio
import re
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import AsyncGenerator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, chdir, suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from bench.commits import install, wrapper_of
from bench.report import ROOT
from mosaik import Consistency, GroupKey, Operator
from mosaik.errors import GroupError, VersionNotInForce
from mosaik.testing import Cluster, ClusterNode
from mosaik.testing.processes.process import Process
from tests.golden.previous_release import client, sole_node
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.machines import Ledger
from tests.waiting import until

#: Release 0.11.0. `.ci/run` names the commit too.
PREVIOUS = "1ccbbf4a"
READ_LEASE = 0.2
#: What the previous release quotes when it stops at a converted record.
BARRIER = "<this data needs mosaik 0.12>"
_WRAPPER = wrapper_of(Path())


class Release(NamedTuple):
    source: Path
    #: The entry points of its storage backends.
    backends: dict[str, str]

    def assert_runs_in(self, process: Any) -> None:
        """Compare it with the result of `describe_process`."""
        sources, backends = process
        assert sources == [str(self.source)], f"expected {self.source}, found {sources}"
        assert backends.items() >= self.backends.items(), f"{self.source} has {backends}"

    async def visit(self, action: sole_node.Action, codes: dict[Path, str]) -> dict[Path, str]:
        """Run a `sole_node` of this release in each directory, and return the outcomes."""
        for directory, code in codes.items():
            directory.mkdir(parents=True, exist_ok=True)
            (directory / "code.py").write_text(code)
        command = [*wrapper_of(self.source), sys.executable, "-m", sole_node.__name__, action]
        await asyncio.to_thread(subprocess.run, [*command, *map(str, codes)], check=True)
        return {each: (each / "outcome").read_text() for each in codes}


def _backends_of(pyproject: bytes) -> dict[str, str]:
    project = tomllib.loads(pyproject.decode())["project"]
    return dict(project["entry-points"]["mosaik.storage"])


def install_previous(directory: Path) -> Release:
    """Install the previous release below a directory. May raise `NotRun`."""
    source = install(directory, PREVIOUS)
    with tarfile.open(directory / "source.tar") as archive:
        pyproject = archive.extractfile("mosaik/pyproject.toml")
        assert pyproject is not None
        return Release(source, _backends_of(pyproject.read()))


def working_tree() -> Release:
    return Release(ROOT, _backends_of((ROOT / "pyproject.toml").read_bytes()))


class Deployment:
    def __init__(self, directory: Path, storage: str) -> None:
        self.cluster = Cluster(
            directory,
            storage=storage,
            machine=f"{Ledger.__module__}:traced_ledger",
            consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
            snapshots={"keep": 1},  # Each snapshot prunes the whole log.
            wrapper=_WRAPPER,
        )
        store_key = GroupKey.generate()
        store_key.write_file(directory / "store.key")
        for node in self.cluster:
            node.settings["groups.store"] = {"key_file": "store.key"}
            node.settings["logging"] = {"level": "debug"}  # for the comparisons of digests
        self.operators = [
            Operator(
                self.cluster.network, bootstrap=self.cluster.addresses, key=key, timeout=TIMEOUT
            )
            for key in (self.cluster.key, store_key)
        ]
        self._settings = {node: dict(node.settings) for node in self.cluster}
        self._members: dict[ClusterNode, Release] = {}
        self._clients: dict[Process, Release] = {}
        #: The sources of the releases that have led. Each has left a timer with that key.
        self._leaders: set[str] = set()
        #: The member whose data the previous release has refused.
        self._refused: ClusterNode | None = None

    @asynccontextmanager
    async def running(self, members: Release, clients: dict[str, Release]) -> AsyncGenerator[None]:
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self.cluster.kill)
            for operator in self.operators:
                stack.push_async_callback(operator.close)
            with chdir(members.source):
                await self.cluster.start(timeout=TIMEOUT)
            self._members = dict.fromkeys(self.cluster, members)
            for name, release in clients.items():
                config = self.cluster.directory / "node-1.toml"
                command = [*_WRAPPER, sys.executable, "-m", client.__name__, name, str(config)]
                process = Process(command, log=config.with_name(f"{name}.log"))
                stack.push_async_callback(process.kill)
                with chdir(release.source):
                    await process.start()
                self._clients[process] = release
            await asyncio.gather(*map(_wait_online, self.cluster))
            for operator in self.operators:
                await operator.reconfigure(read_lease=READ_LEASE)
            yield

    async def replace(
        self, node: ClusterNode, release: Release, *, by_snapshot: bool = False
    ) -> None:
        """Restart a member with a release, under load. It catches up from the log, or by a snapshot."""
        others = [each for each in self.cluster if each is not node]
        await self._work([node])
        await node.stop(timeout=TIMEOUT)
        await self._work(others)
        if by_snapshot:
            for operator in self.operators:
                await asyncio.gather(*(operator.snapshot(each.address) for each in others))
        await self._resume(node, release, by_snapshot=by_snapshot)

    async def fail_to_replace(self, node: ClusterNode, release: Release) -> None:
        """Start a release that must refuse a member's data. The member then goes on without a repair."""
        current = self._members[node]
        await self._work([node])
        await node.stop(timeout=TIMEOUT)
        earlier = log_of(node)
        await self._start(node, release)
        await until(lambda: not node.is_running, TIMEOUT)
        assert BARRIER in log_of(node).removeprefix(earlier)
        self._refused = node
        await self._resume(node, current, by_snapshot=False)

    async def _start(self, node: ClusterNode, release: Release) -> None:
        """Start a member with the settings that its release knows. A rollback leaves the file of rows."""
        settings = node.settings
        settings.update(self._settings[node])
        if release.source == ROOT:
            settings["network"] = settings["network"] | {"zone": node.name}
            if node is not self.cluster.nodes[-1]:
                settings["storage"] = settings["storage"] | {"rows": "file", "row_memory": 65536}
        with chdir(release.source):
            await node.start(timeout=TIMEOUT)
        self._members[node] = release

    async def _resume(self, node: ClusterNode, release: Release, *, by_snapshot: bool) -> None:
        await self._start(node, release)
        await _wait_online(node)
        await self._work([node])
        for operator in self.operators:
            received = (
                await operator.status(node.address)
            ).activity.counters.snapshot_bytes_received
            assert bool(received) == by_snapshot, (
                f"{node.name} received {received} bytes of snapshots"
            )

    async def serve(self, *, leader: ClusterNode) -> None:
        """Have every client work through every member while this one leads, and then check everything."""
        await self.lead(leader)
        if any(each.source != ROOT for each in self._members.values()):
            await self._assert_new_operations_are_refused()
        await self._ask_clients("pause")
        await self._ask_clients("listen", senders=len(self._clients))
        self._leaders.add(str(self._members[leader].source))
        timers = {each.key for each in await self.operators[0].timers(limit=1000)}
        assert timers >= self._leaders, f"the leader lacks the timer {self._leaders - timers}"
        await self._assert_states_agree()
        await self._assert_digests_agree()
        for node, release in self._members.items():
            # `ClusterNode.query` speaks only to a node of this release.
            config = self.cluster.directory / "node-1.toml"
            async with client.connect(config, "group", node.address) as asking:
                release.assert_runs_in(await asking.query(Ledger.process(), Consistency.WEAK))
        for process, release in self._clients.items():
            release.assert_runs_in(await process.request("process", timeout=TIMEOUT))

    async def lead(self, leader: ClusterNode) -> None:
        """Make a member the leader of both groups."""
        async with asyncio.timeout(2 * TIMEOUT):
            # On a busy machine, a transfer can fail and a leader can lose its office.
            while not await self._work_under(leader):
                pass

    async def _work_under(self, leader: ClusterNode) -> bool:
        """Return True if the member has led both groups from before the work until after it."""

        async def terms() -> list[int | None]:
            reports = [await each.status(leader.address) for each in self.operators]
            return [each.term if each.role == "leader" else None for each in reports]

        await self._ask_clients("work", addresses=[])
        for operator in self.operators:
            with suppress(GroupError):
                await operator.transfer_leadership(leader.peer)
        before = await terms()
        await self._work(self.cluster)
        return all(before) and await terms() == before

    async def _assert_new_operations_are_refused(self) -> None:
        ledger, store = self.operators
        for operation in (
            ledger.purge,
            store.purge,
            lambda: ledger.pause_tasks("notify"),
            lambda: ledger.retry_timer("any"),
        ):
            with pytest.raises(VersionNotInForce, match=r"needs mosaik 0\.12|older release"):
                await operation()

    async def _assert_states_agree(self) -> None:
        """Each client finds on each member what was acknowledged, and all find the same."""
        states: set[str] = set()
        for node in self.cluster:
            states.update(await self._ask_clients("audit", address=node.address))
        assert len(states) == 1, "the members or the clients see different states"

    async def _assert_digests_agree(self) -> None:
        """Have the members compare what no query shows, such as the timers."""
        for operator in self.operators:
            indices: set[int] = set()
            while len(indices) != 1:
                snapshots = (operator.snapshot(node.address) for node in self.cluster)
                indices = {each.index for each in await asyncio.gather(*snapshots)}
            for node in self.cluster:
                await self._wait_for_comparisons(operator, node, *indices)
                report = await operator.status(node.address)
                assert report.settings["read_lease"] == READ_LEASE
                assert "diverged" not in [each.code for each in report.problems], report.problems
                # Nor was there a difference earlier, or any other error.
                errors = re.findall(r".* (?:ERROR|CRITICAL) mosaik.*", log_of(node))
                intended = r"\(fail\) failed with LookupError|query receipt failed with KeyError"
                if self._refused is node:
                    intended += f"|{BARRIER}"
                unexpected = [each for each in errors if not re.search(intended, each)]
                assert not unexpected, unexpected[0]

    async def _wait_for_comparisons(
        self, operator: Operator, node: ClusterNode, index: int
    ) -> None:
        report = await operator.status(node.address)
        versions = {each.peer: each.version for each in report.members}
        own = versions.pop(report.peer)
        # Members whose versions of mosaik differ do not compare their digests.
        expected = sum(each in (own, None) for each in versions.values())
        verdict = rf"group {report.group[:10]}: the state.* at index {index}\b(?: equals|\.)"
        await until(lambda: len(re.findall(verdict, log_of(node))) >= expected, TIMEOUT)

    async def _work(self, nodes: Iterable[ClusterNode]) -> None:
        await self._ask_clients("work", addresses=[node.address for node in nodes])

    async def _ask_clients(self, op: str, **fields: Any) -> list[Any]:
        requests = (each.request(op, timeout=2 * TIMEOUT, **fields) for each in self._clients)
        return await asyncio.gather(*requests)


async def _wait_online(node: ClusterNode) -> None:
    async def wait_for(group: str) -> None:
        online = {"event": "online", "group": group}
        await node.wait_for_event(lambda it: it.items() >= online.items(), timeout=TIMEOUT)

    await wait_for("default")
    await wait_for("store")


def log_of(node: ClusterNode) -> str:
    return node.data_dir.with_suffix(".log").read_text()
